import { expect } from 'chai';
import fc from 'fast-check';
import { MiB } from '../../src/runtime/bytes.js';
import type { MetaCommand } from '../../src/meta/commands/schema.js';
import { planRebalance, type RebalanceOptions } from '../../src/meta/rebalance.js';
import type { Topology } from '../../src/meta/topology/topology.js';
import { slotCount } from '../../src/slots/slot.js';
import { listShardSpans } from '../../src/slots/slot-map.js';
import { countSlots, iterateSlots, validateSpans } from '../../src/slots/slot-spans.js';
import { divideSlots, sumWeights, type SlotWeights } from '../../src/slots/slot-weights.js';
import { cases } from '../support/cases.js';
import { after, apply, clusterOf, reasonOf } from './clusters.js';

/** Spreads `mib` over all slots, and then gives some slots sizes of their own. */
function createSizes(
  mib: number,
  heavy: readonly (readonly [slot: number, mib: number])[],
): SlotWeights {
  const sizes = new Map(
    Array.from({ length: slotCount }, (_, slot) => [slot, (mib * MiB) / slotCount]),
  );
  for (const [slot, size] of heavy) sizes.set(slot, size * MiB);
  return sizes;
}

function rebalance(start: Topology, options: RebalanceOptions): Topology {
  return planRebalance(start, options).moves.reduce(
    (topology, move) =>
      after(
        topology,
        { kind: 'startMigrations', moves: [move], nowMs: 1 },
        {
          kind: 'moveSlots',
          id: topology.next.migration,
          slots: move.slots,
          keys: 0,
          bytes: 0,
          freezeMs: 0,
          nowMs: 1,
        },
      ),
    start,
  );
}

const listMib = ({ shards, slots }: Topology, sizes: SlotWeights): number[] =>
  shards.map(({ id }) =>
    Math.round(sumWeights(iterateSlots(listShardSpans(slots, id)), sizes) / MiB),
  );

describe('a split by size', () => {
  it('divides evenly filled slots by their number', () => {
    expect(divideSlots([{ first: 0, last: 99 }], createSizes(1000, []), 2)).to.deep.equal([
      [{ first: 50, last: 99 }],
    ]);
  });

  it('gives every part slots of its own, and two parts differ by about the largest slot at most', () => {
    const mib = fc.array(fc.oneof(fc.constant(0), fc.nat(5), fc.nat(500)), {
      minLength: 6,
      maxLength: 60,
    });
    fc.assert(
      fc.property(mib, fc.integer({ min: 2, max: 6 }), (each, parts) => {
        const sizes = new Map(each.map((size, slot) => [slot, size * MiB]));
        const moved = divideSlots([{ first: 0, last: each.length - 1 }], sizes, parts);
        expect(moved.filter(({ length }) => length > 0)).to.have.length(parts - 1);
        expect(validateSpans(moved.flat())).to.equal(undefined);
        expect(countSlots(moved.flat())).to.be.below(each.length);
        const half = sumWeights(sizes.keys(), sizes) / 2;
        if (parts === 2)
          expect(sumWeights(iterateSlots(moved.flat()), sizes)).to.be.closeTo(
            half,
            Math.max(...sizes.values(), 0.1 * half),
          );
      }),
      { numRuns: cases(2000) },
    );
  });

  it('rejects nodes and slots that do not fit the command', () => {
    const split = { kind: 'splitShard', shard: 1, into: 2, nowMs: 1 } as const;
    const commands: readonly MetaCommand[] = [
      { ...split, shares: [] },
      { ...split, shares: [[{ first: 16_000, last: 16_001 }]] },
      { ...split, placement: [[1, 2]] },
      { ...split, placement: [[1, 2, 2]] },
      { kind: 'createShard', replication: 1, placement: [[-1.5]] },
    ];
    expect(commands.map((command) => reasonOf(apply(clusterOf(3), command).result))).to.deep.equal([
      'badSplit',
      'notOwner',
      'badReplication',
      'sharedHost',
      'unknownNode',
    ]);
  });
});

describe('a rebalance by size', () => {
  it('evens out bytes that equal numbers of slots would not', () => {
    const sizes = createSizes(360, [
      [1, 20],
      [2, 20],
    ]);
    const topology = rebalance(clusterOf(3), { sizes });
    expect(listMib(topology, sizes)).to.deep.equal([100, 100, 100, 100]);
    expect(planRebalance(topology, { sizes }).moves).to.deep.equal([]);
  });

  it('gives each huge slot a shard of its own, and names it', () => {
    const sizes = createSizes(200, [
      [1, 900],
      [2, 500],
    ]);
    const topology = rebalance(clusterOf(3), { sizes });
    expect(listMib(topology, sizes)).to.deep.equal([900, 500, 100, 100]);
    expect(planRebalance(topology, { sizes })).to.deep.include({ moves: [], largeSlots: [1, 2] });
  });

  it('empties a shard of weight 0, and comes to an end when it is repeated', function () {
    this.timeout(120_000);
    const heavy = fc.array(fc.tuple(fc.nat(slotCount - 1), fc.nat(300)), { maxLength: 8 });
    fc.assert(
      fc.property(fc.nat(500), heavy, (mib, slots) => {
        const options = { sizes: createSizes(mib, slots), weights: new Map([[2, 0]]) };
        let topology = rebalance(clusterOf(3, { shards: 5 }), options);
        expect(listShardSpans(topology.slots, 2)).to.deep.equal([]);
        for (let turn = 0; planRebalance(topology, options).moves.length > 0; turn++) {
          expect(turn).to.be.below(8);
          topology = rebalance(topology, options);
        }
      }),
      { numRuns: cases(60) },
    );
  });
});
