import { expect } from 'chai';
import fc from 'fast-check';
import { deriveTemporaryKey } from '../../src/cli/kv/collection-steps.js';
import { slotOf } from '../../src/slots/slot.js';

describe('the name of the temporary key under which a collection is imported', () => {
  const expectSameSlot = (key: Uint8Array): void => {
    const copy = deriveTemporaryKey(key);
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
    );
  });
});
