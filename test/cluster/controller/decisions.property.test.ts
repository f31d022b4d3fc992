import { expect } from 'chai';
import fc from 'fast-check';
import { cases, chooseSize, hasAllCases } from '../../support/cases.js';
import { testSeed } from '../../support/property-seed.js';
import {
  DecisionWorld,
  delayMax,
  nodeCount,
  replaceAfterMs,
  tickMs,
  type WorldEvent,
} from './decision-world.js';

const ticksMax = 80;
/** Enough ticks to move five shards twice, one after another. */
const ticksToSettle = 200;

/** Node 1 hosts the metadata group, so it stays. */
const node = fc.integer({ min: 1, max: nodeCount });
const other = fc.integer({ min: 2, max: nodeCount });
const tick = fc.integer({ min: 0, max: ticksMax - 1 });
const at = (tickNumber: number, event: WorldEvent): Happening => ({ tick: tickNumber, event });

interface Happening {
  readonly tick: number;
  readonly event: WorldEvent;
}

/** Generates node outages and drains that each last some ticks. */
const outage = fc
  .tuple(tick, node, fc.integer({ min: 1, max: 40 }))
  .map(([from, id, ticks]): readonly Happening[] => [
    at(from, { kind: 'stop', node: id }),
    at(from + ticks, { kind: 'start', node: id }),
  ]);
const drain = fc
  .tuple(tick, other, fc.integer({ min: 1, max: 40 }))
  .map(([from, id, ticks]): readonly Happening[] => [
    at(from, { kind: 'drain', node: id }),
    at(from + ticks, { kind: 'undrain', node: id }),
  ]);
const turn: fc.Arbitrary<readonly Happening[]> = fc
  .tuple(
    tick,
    fc.oneof(
      fc.constant({ kind: 'newLeader' } as const),
      fc.record({
        kind: fc.constant('repairsMax' as const),
        value: fc.integer({ min: 0, max: 4 }),
      }),
      fc.record({
        kind: fc.constant('delay' as const),
        ticks: fc.integer({ min: 0, max: delayMax }),
      }),
    ),
  )
  .map(([when, event]) => [at(when, event)]);

const happenings = fc
  .array(
    fc.oneof(
      { weight: 5, arbitrary: outage },
      { weight: 2, arbitrary: drain },
      { weight: 2, arbitrary: turn },
    ),
    { minLength: 2, maxLength: 14 },
  )
  .map((each) => each.flat());

/** Generates an optional node that is permanently lost, forcibly removed, or drained. */
const loss = fc.record({
  kind: fc.constantFrom('stop' as const, 'remove' as const, 'drain' as const, undefined),
  node: other,
  tick,
});

type Loss = typeof loss extends fc.Arbitrary<infer T> ? T : never;

function play(world: DecisionWorld, all: readonly Happening[], lost: Loss): void {
  for (let now = 0; now < ticksMax; now++) {
    for (const { tick: due, event } of all) if (due === now) world.happen(event);
    if (lost.tick === now && lost.kind === 'remove') world.happen({ ...lost, kind: lost.kind });
    world.tick();
  }
  // No faults are injected after this point.
  world.happen({ kind: 'repairsMax', value: 2 });
  for (let id = 1; id <= nodeCount; id++) {
    world.happen({ kind: 'start', node: id });
    world.happen({ kind: 'undrain', node: id });
  }
  if (lost.kind === 'stop' || lost.kind === 'drain') world.happen({ ...lost, kind: lost.kind });
  for (let now = 0; now < ticksToSettle; now++) world.tick();
}

/** Regression cases: histories that once revealed a bug. */
const examples: [Happening[], Loss][] = [
  // A joining metadata replica was lost together with a voter, while the replica that it was
  // replacing had returned and was voting.
  [
    [
      { tick: 0, event: { kind: 'stop', node: 3 } },
      { tick: 8, event: { kind: 'start', node: 3 } },
      { tick: 10, event: { kind: 'stop', node: 1 } },
      { tick: 18, event: { kind: 'start', node: 1 } },
      { tick: 0, event: { kind: 'stop', node: 2 } },
      { tick: 18, event: { kind: 'start', node: 2 } },
      { tick: 10, event: { kind: 'stop', node: 4 } },
      { tick: 18, event: { kind: 'start', node: 4 } },
      { tick: 0, event: { kind: 'repairsMax', value: 1 } },
      { tick: 0, event: { kind: 'newLeader' } },
    ],
    { kind: 'stop', node: 2, tick: 0 },
  ],
  // A shard was counted as a repair before its repair had started, which left capacity for another
  // one.
  [
    [
      { tick: 0, event: { kind: 'stop', node: 1 } },
      { tick: 1, event: { kind: 'start', node: 1 } },
      { tick: 4, event: { kind: 'drain', node: 7 } },
      { tick: 5, event: { kind: 'undrain', node: 7 } },
    ],
    { kind: 'remove', node: 3, tick: 0 },
  ],
  // Shards whose new replicas could not be built on the lost node blocked their own replacement.
  [
    [
      { tick: 0, event: { kind: 'delay', ticks: 1 } },
      { tick: 70, event: { kind: 'drain', node: 2 } },
      { tick: 75, event: { kind: 'undrain', node: 2 } },
    ],
    { kind: 'stop', node: 2, tick: 0 },
  ],
  // A node was permanently lost before its metadata replica became a voter.
  [
    [
      { tick: 64, event: { kind: 'stop', node: 8 } },
      { tick: 78, event: { kind: 'start', node: 8 } },
      { tick: 62, event: { kind: 'drain', node: 4 } },
      { tick: 63, event: { kind: 'undrain', node: 4 } },
      { tick: 48, event: { kind: 'stop', node: 3 } },
      { tick: 63, event: { kind: 'start', node: 3 } },
      { tick: 0, event: { kind: 'drain', node: 2 } },
      { tick: 1, event: { kind: 'undrain', node: 2 } },
      { tick: 0, event: { kind: 'stop', node: 1 } },
      { tick: 1, event: { kind: 'start', node: 1 } },
    ],
    { kind: 'stop', node: 8, tick: 0 },
  ],
  // A forced removal left the metadata group with four members, and then one of them went down.
  [
    [
      { tick: 2, event: { kind: 'stop', node: 1 } },
      { tick: 7, event: { kind: 'start', node: 1 } },
    ],
    { kind: 'remove', node: 6, tick: 2 },
  ],
  // A draining metadata member counted as live, although its node had stopped.
  [
    [
      { tick: 1, event: { kind: 'stop', node: 6 } },
      { tick: 6, event: { kind: 'start', node: 6 } },
      { tick: 1, event: { kind: 'stop', node: 7 } },
      { tick: 6, event: { kind: 'start', node: 7 } },
      { tick: 1, event: { kind: 'drain', node: 6 } },
      { tick: 6, event: { kind: 'undrain', node: 6 } },
    ],
    { kind: 'remove', node: 3, tick: 1 },
  ],
];

describe("the metadata leader's decisions in a simulated cluster", function () {
  this.timeout(600_000);

  it('D06: keeps replicas on distinct hosts and a majority in each shard, and ends with fully replicated shards', () => {
    const happened = new Map<string, number>();
    const played = fc.property(happenings, loss, (all, lost) => {
      const world = new DecisionWorld(happened);
      play(world, all, lost);
      world.expectWhole();
    });
    // With the default seed, the deterministic run below has the same histories.
    const randomRuns = hasAllCases && testSeed === 1 ? 0 : cases(40, 1);
    fc.assert(played, { numRuns: examples.length + randomRuns, examples });
    if (!hasAllCases) return;
    // Resets the counts, which must come from a deterministic run.
    happened.clear();
    fc.assert(played, { numRuns: chooseSize({ small: 25, full: 40 }), seed: 1 });
    // Checks that each case occurred, because otherwise its rule was not tested.
    for (const what of [
      'setNodeState',
      'replaceReplica',
      'addReplica',
      'running',
      'done',
      'failed',
      'cancelled',
      'removeNode',
      'drain',
      'undrain',
      'setMetadata',
    ])
      expect(happened.get(what) ?? 0, `${what} happened`).to.be.greaterThan(0);
  });

  it('D06: replaces no shard replicas of nodes that are down for less than replaceAfterMs', () => {
    const short = fc
      .tuple(fc.nat(), node, fc.integer({ min: 1, max: replaceAfterMs / tickMs - 1 }))
      .map(([from, id, ticks]) => ({ from: from % ticksMax, id, ticks }));
    fc.assert(
      fc.property(fc.array(short, { minLength: 1, maxLength: 10 }), (outages) => {
        const happened = new Map<string, number>();
        const world = new DecisionWorld(happened);
        // Lets the metadata group reach its full size before any outage.
        for (let now = 0; now < 40; now++) world.tick();
        happened.clear();
        for (let now = 0; now < 2 * ticksMax; now++) {
          // Each outage has its own node and time. If two are adjacent, the node restarts between
          // them.
          for (const { from, id, ticks } of outages) {
            if (now === from + ticks) world.happen({ kind: 'start', node: id });
            const isAway = outages.some(
              (each) => each.id === id && each.from < now && now <= each.from + each.ticks,
            );
            if (now === from && !isAway) world.happen({ kind: 'stop', node: id });
          }
          world.tick();
        }
        // Only the metadata group may change, if two of its members were down together.
        const allowed = ['setNodeState', ...(outages.length > 1 ? ['setMetadata'] : [])];
        expect([...happened.keys()].filter((what) => !allowed.includes(what))).to.deep.equal([]);
        world.expectWhole();
      }),
      { numRuns: cases(30) },
    );
  });
});
