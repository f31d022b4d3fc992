import { expect } from 'chai';
import fc from 'fast-check';
import { createTemporaryKey, isTemporaryKey } from '../../src/cli/kv/collection-steps.js';
import { defaultLimits } from '../../src/config/limits.js';
import { findDatabase } from '../../src/slots/databases.js';
import { slotOf } from '../../src/slots/slot.js';
import { cases, itWithAllCases } from '../support/cases.js';

describe('the name of the temporary key under which a collection is imported', () => {
  const expectSameSlot = (key: Uint8Array): void => {
    const copy = createTemporaryKey(key);
    expect(slotOf(copy), copy.toString()).to.equal(slotOf(key));
    expect(copy.subarray(0, key.byteLength).equals(key)).to.equal(true);
  };

  it('starts with the original key and has the same hash slot, wherever that key has braces', () => {
    for (const key of ['a', '{', '}', '{}', '}{', '{}{a}', 'a{b', 'a}b', 'x{tag}y', '{a}{'])
      expectSameSlot(Buffer.from(key));
    const pieces = fc.constantFrom('{', '}', 'a', 'b', '\xff');
    const keys = fc.array(pieces, { minLength: 1, maxLength: 12 });
    fc.assert(
      fc.property(keys, (key) => {
        expectSameSlot(Buffer.from(key.join(''), 'latin1'));
      }),
      { numRuns: cases(100) },
    );
  });

  const { keyBytesMax } = defaultLimits;
  const padKey = (start: string, end = '', length = keyBytesMax): Buffer =>
    Buffer.from(start.padEnd(length - end.length, 'k') + end);

  itWithAllCases(
    'fits the limit on keys, and keeps the slot, the database and nearly all of a long key',
    () => {
      const keys = [
        padKey(''),
        padKey('{tag}'),
        padKey('{redis.db15}'),
        padKey('', '{tag}'),
        padKey('{', '}'),
        padKey('{}'),
        // The key is cut before, within and after its hash tag.
        ...Array.from({ length: 8 }, (_, n) => padKey('', '{tag}'.padEnd(39 + n, 'k'))),
        ...Array.from({ length: 20 }, (_, n) => padKey('{tag}', '', keyBytesMax - 25 - n)),
        padKey('{tag}', '', 2 * keyBytesMax),
      ];
      for (const key of keys) {
        const copy = createTemporaryKey(key);
        expect(copy.length).to.be.at.most(Math.max(keyBytesMax, key.length));
        expect([slotOf(copy), findDatabase(copy)]).to.deep.equal([slotOf(key), findDatabase(key)]);
        expect(copy.indexOf(key.subarray(0, -40))).to.equal(0);
      }
    },
  );

  it('is new each time, and can be told from other keys', () => {
    const key = Buffer.from('{tag}');
    const [one, other] = [createTemporaryKey(key), createTemporaryKey(key)];
    expect(one).not.to.deep.equal(other);
    expect([one, key, Buffer.from('a{1}copy')].map(isTemporaryKey)).to.eql([true, false, false]);
  });
});
