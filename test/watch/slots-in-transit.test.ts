import { expect } from 'chai';
import fc from 'fast-check';
import { groupId } from '../../raft/index.js';
import { slot as toSlot } from '../../src/slots/slot.js';
import { noSlotsInTransit, passMarks } from '../../src/watch/slots-in-transit.js';

describe('the slots in transit', () => {
  it('W1: are the fewest runs that hold each slot between its handover and activation', () => {
    const kinds = fc.constantFrom('handover' as const, 'activate' as const);
    const steps = fc.array(fc.tuple(kinds, fc.nat(7), fc.nat(1)), { maxLength: 50, size: 'max' });
    const property = fc.property(steps, (marks) => {
      const model = new Map<number, number>();
      let runs = noSlotsInTransit;
      for (const [kind, n, shard] of marks) {
        const slot = toSlot(n);
        const mark = { kind, slot, hashSlot: slot, pin: undefined, epoch: 1 };
        const passage = passMarks(runs, shard, [{ ...mark, shard: groupId(shard) }]);
        expect(passage.kind === 'passed').to.equal(kind === 'handover' || model.get(n) === shard);
        if (passage.kind !== 'passed') continue;
        runs = passage.inTransit;
        if (kind === 'handover') model.set(n, shard);
        else model.delete(n);
        const expected = [...model].sort(([a], [b]) => a - b);
        const actual = runs.flatMap(({ first, last, target }) =>
          Array.from({ length: last - first + 1 }, (_, at) => [first + at, target]),
        );
        expect(actual).to.deep.equal(expected);
        expect(runs).to.have.length(expected.filter(([s, to]) => model.get(s - 1) !== to).length);
      }
    });
    fc.assert(property, { numRuns: 100 });
  });
});
