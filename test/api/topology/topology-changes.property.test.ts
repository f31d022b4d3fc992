import { deepStrictEqual } from 'node:assert';
import { expect } from 'chai';
import fc from 'fast-check';
import type { WatchEvent } from '../../../proto/messages.js';
import { buildRoutingReply } from '../../../src/api/services/admin-service.js';
import { Routes } from '../../../src/client/routing/routes.js';
import type { MetaCommand } from '../../../src/meta/commands/schema.js';
import { applyEdits, diffLists } from '../../../src/meta/topology/list-edits.js';
import { decodePinKey } from '../../../src/meta/topology/pins.js';
import { digestTopology } from '../../../src/meta/topology/patch.js';
import { diffTopologyRecords, decodeTopology } from '../../../src/meta/topology/storage-format.js';
import { emptyTopology, type Topology } from '../../../src/meta/topology/topology.js';
import { findSlotRange } from '../../../src/slots/slot-map.js';
import { toSlotOrPin } from '../../../src/slots/slot.js';
import { after, apply, directoryOf } from '../../meta/clusters.js';
import { command, first, migrating, pinning } from '../../meta/random-commands.js';
import { Follower, Source } from './topology-stage.js';
import { cases, hasAllCases } from '../../support/cases.js';

const moving = fc
  .tuple(fc.integer({ min: 1, max: 4 }), fc.nat(99))
  .map(([node, host]): MetaCommand => ({
    kind: 'moveNode',
    directoryId: directoryOf(node),
    peerAddress: `moved-${host}:7401`,
    clientAddress: `moved-${host}:7400`,
  }));
/**
 * An action that issues the matching commands to move slots. Random migration commands rarely do
 * so.
 */
interface Handover {
  readonly kind: 'handover';
  readonly from: number;
  readonly more: number;
  readonly target: number;
}
type Action = MetaCommand | Handover;
const handover: fc.Arbitrary<Handover> = fc.record({
  kind: fc.constant('handover'),
  from: fc.oneof(fc.nat(12), fc.integer({ min: 16_376, max: 16_383 })),
  more: fc.nat(3),
  target: fc.integer({ min: 1, max: 3 }),
});
const anyCommand = fc.oneof(
  moving,
  { arbitrary: handover, weight: 10 },
  ...[command, migrating, pinning].map((arbitrary) => ({ arbitrary, weight: 10 })),
);
/**
 * Generates watch events. Each covers several topologies, and each topology follows a batch of
 * commands.
 */
const events = fc.array(
  fc.array(fc.array(anyCommand, { maxLength: 5 }), { minLength: 1, maxLength: 3 }),
  { minLength: 25, maxLength: 30 },
);

function act(topology: Topology, action: Action): Topology {
  if (action.kind !== 'handover') return apply(topology, action).topology;
  const { from, more, target } = action;
  const { shard: source, last } = findSlotRange(
    { version: 1, ranges: topology.slots },
    toSlotOrPin(from),
  );
  const slots = [{ first: from, last: Math.min(last, from + more) }];
  const id = topology.next.migration;
  const started = act(topology, {
    kind: 'startMigrations',
    moves: [{ slots, source, target }],
    nowMs: 1,
  });
  return act(started, { kind: 'moveSlots', id, slots, keys: 1, bytes: 1, freezeMs: 1, nowMs: 2 });
}

/** Returns the topology as reloaded after a restart: new objects with a different field order. */
function reloaded(topology: Topology): Topology {
  const pieces = [...diffTopologyRecords(emptyTopology, topology)].map(
    ([name, text = '']) => [name, text] as const,
  );
  return decodeTopology(pieces.toSorted(([a], [b]) => (a < b ? -1 : 1)));
}

/** Returns the client's routes for all range boundaries and pins of these topologies. */
function waysOf(routes: Routes, topologies: readonly Topology[]): unknown {
  const pins = topologies.flatMap((each) => each.pins);
  const borders = topologies.flatMap(({ slots }) =>
    slots.flatMap((range) => [range.first, range.last]),
  );
  const inTurn = (next: () => string): string[] =>
    [...new Set(Array.from({ length: 20 }, next))].sort();
  return {
    version: routes.mapVersion,
    endpoints: inTurn(() => routes.pickReplicaEndpoint()),
    keys: pins.map((pin) => routes.findSlot(decodePinKey(pin))),
    slots: [...new Set([...borders, ...pins.map(({ slot }) => slot)])]
      .map(toSlotOrPin)
      .map((slot) => [
        routes.findShard(slot),
        routes.pickLeaderEndpoint(slot),
        inTurn(() => routes.pickReplicaEndpoint(slot)),
      ]),
  };
}

/**
 * Compares a node and a client against the full topology after each event. Records in `seen` which
 * lists changed.
 */
async function play(init: MetaCommand, history: Action[][][], seen: Set<string>): Promise<void> {
  let topology = after(emptyTopology, init);
  const [source, node, routes] = [
    new Source(topology),
    new Follower(reloaded(topology)),
    new Routes(['seed:1']),
  ];
  const received: WatchEvent[] = [];
  source.watch({ withChanges: true }, (event) => received.push(event));
  await node.watch(source);
  for (const batches of history) {
    const before = topology;
    await source.take(...batches.map((batch) => (topology = batch.reduce(act, topology))));
    for (const event of received.splice(0)) {
      if (event.topology) routes.applyTopology(event.topology);
      for (const change of event.changes ?? []) {
        routes.applyChange(change);
        for (const [name, list] of Object.entries({ ...change, ...change.changed }))
          if (Array.isArray(list) && list.length > 0) seen.add(name);
      }
    }
    deepStrictEqual(node.view.topology, topology);
    const whole = new Routes(['seed:1']);
    whole.applyTopology(buildRoutingReply(topology));
    deepStrictEqual(waysOf(routes, [before, topology]), waysOf(whole, [before, topology]));
  }
  expect(digestTopology(node.view.topology)).to.equal(digestTopology(reloaded(topology)));
}

describe('deltas between random versions of the cluster topology', () => {
  it('nodes and clients reach the same state from deltas as from the full topology', async () => {
    const seen = new Set<string>();
    const property = fc.asyncProperty(first, events, (init, history) => play(init, history, seen));
    await fc.assert(property, { numRuns: cases(20) });
    if (!hasAllCases) return;
    // The coverage check uses a fixed seed, so that it cannot be flaky.
    seen.clear();
    await fc.assert(property, { numRuns: 30, seed: 1 });
    expect([...seen]).to.include.members([
      'nodes',
      'shards',
      'slots',
      'pins',
      'removedShards',
      'removedPins',
    ]);
  });

  it('reproduce the new topology whatever the order of the lists in it', () => {
    const list = fc.array(fc.record({ id: fc.nat(5), value: fc.nat(1) }));
    fc.assert(
      fc.property(list, list, (before, now) => {
        expect(
          applyEdits(
            before,
            diffLists(before, now, ({ id }) => id),
          ),
        ).to.deep.equal(now);
      }),
    );
  });
});
