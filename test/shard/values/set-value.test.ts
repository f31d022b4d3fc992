import { expect } from 'chai';
import fc from 'fast-check';
import { SetValue } from '../../../src/shard/values/set-value.js';
import { StoredCollection } from './stored-collection.js';
import { cases } from '../../support/cases.js';

const member = fc.oneof(
  fc.string({ maxLength: 2, unit: fc.constantFrom('a', 'b', '\xff') }),
  fc.constantFrom(127, 128, 16_384).map((length) => 'm'.repeat(length)),
);
const changes = fc.array(fc.tuple(member, fc.boolean()), { maxLength: 60 });
const bytesOf = (text: string): Buffer => Buffer.from(text, 'latin1');

const membersOf = async (set: SetValue): Promise<unknown> =>
  (await set.members()).map((each) => each.toString('latin1'));

describe('the value of a set', () => {
  it('matches a plain Set after random changes, and reports its encoded size', () =>
    fc.assert(
      fc.asyncProperty(changes, async (steps) => {
        const [set, model] = [new SetValue(), new Set<string>()];
        for (const [text, isAdded] of steps) {
          const [bytes, before, had] = [bytesOf(text), set.changes, model.has(text)];
          expect(await set.has(bytes)).to.equal(had);
          expect(await (isAdded ? set.add(bytes) : set.delete(bytes))).to.equal(had !== isAdded);
          expect(set.changes > before).to.equal(had !== isAdded);
          if (isAdded) model.add(text);
          else model.delete(text);
        }
        expect(await membersOf(set)).to.deep.equal([...model]);
        expect(set.size).to.equal(model.size);
        expect(set.encode()).to.have.length(set.byteLength);
        const decoded = SetValue.decode(set.encode());
        expect(await membersOf(decoded)).to.deep.equal([...model]);
        expect(decoded).to.include({ byteLength: set.byteLength, changes: 0 });
      }),
      { numRuns: cases(300) },
    ));

  it('matches a plain Set when stored as one record per member and reloaded after each change', () =>
    fc.assert(
      fc.asyncProperty(fc.array(changes, { maxLength: 8 }), async (rounds) => {
        const [set, model] = [new StoredCollection(SetValue), new Set<string>()];
        for (const steps of rounds) {
          for (const [text, isAdded] of steps) {
            const [bytes, had] = [bytesOf(text), model.has(text)];
            expect(await set.value.has(bytes)).to.equal(had);
            const isChanged = await (isAdded ? set.value.add(bytes) : set.value.delete(bytes));
            expect(isChanged).to.equal(had !== isAdded);
            if (isAdded) model.add(text);
            else model.delete(text);
          }
          await set.store();
          expect(await membersOf(set.value)).to.have.members([...model]);
        }
      }),
      { numRuns: cases(100) },
    ));

  it('picks each member with equal probability', async () => {
    const set = new SetValue();
    expect(await set.pickRandom(0)).to.equal(undefined);
    for (const each of ['a', 'b']) await set.add(bytesOf(each));
    for (const [chance, chosen] of [
      [0, 'a'],
      [0.49, 'a'],
      [0.5, 'b'],
      [0.99, 'b'],
    ] as const)
      expect(String(await set.pickRandom(chance))).to.equal(chosen);
  });
});
