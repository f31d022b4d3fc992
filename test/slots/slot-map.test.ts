import { expect } from 'chai';
import fc from 'fast-check';
import { findSlotRange, type SlotMap, type SlotRange } from '../../src/slots/slot-map.js';
import { slot, slotCount } from '../../src/slots/slot.js';

/** Builds a slot map from the first slot of each range. */
function mapOf(cuts: readonly number[]): SlotMap {
  const firsts = [0, ...new Set(cuts)].sort((a, b) => a - b);
  const ranges = firsts.map((first, n): SlotRange => ({
    first,
    last: (firsts[n + 1] ?? slotCount) - 1,
    shard: n + 1,
    epoch: n + 10,
  }));
  return { version: 1, ranges };
}

describe('the map from ranges of hash slots to shards', () => {
  it('finds the range that contains any given slot', () => {
    const cuts = fc.array(fc.integer({ min: 1, max: slotCount - 1 }), { maxLength: 40 });
    fc.assert(
      fc.property(cuts, fc.nat(slotCount - 1), (each, wanted) => {
        const map = mapOf(each);
        const slow = map.ranges.filter(({ first, last }) => first <= wanted && wanted <= last);
        expect(slow).to.have.length(1);
        expect(findSlotRange(map, slot(wanted))).to.equal(slow[0]);
        for (const range of map.ranges) {
          expect(findSlotRange(map, slot(range.first))).to.equal(range);
          expect(findSlotRange(map, slot(range.last))).to.equal(range);
        }
      }),
    );
  });

  it('names the slot in its error if a corrupt map has no range for it', () => {
    const gap: SlotMap = {
      version: 4,
      ranges: [
        { first: 0, last: 99, shard: 1, epoch: 1 },
        { first: 200, last: 16000, shard: 2, epoch: 1 },
      ],
    };
    expect(findSlotRange(gap, slot(99)).shard).to.equal(1);
    for (const missing of [100, 199, 16001])
      expect(() => findSlotRange(gap, slot(missing))).to.throw(
        RangeError,
        `slot map 4 does not cover slot ${missing}`,
      );
    expect(() => findSlotRange({ version: 1, ranges: [] }, slot(0))).to.throw(RangeError);
  });
});
