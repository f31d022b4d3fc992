/**
 * Measures the cost of one topology change for the sender, a node and a client, sent incrementally
 * or in full.
 */
import { createCodec } from '../../../proto/definitions.js';
import type { WatchEvent } from '../../../proto/messages.js';
import { buildRoutingReply, buildTopologyReply } from '../../../src/api/services/admin-service.js';
import { TopologyHistory } from '../../../src/api/services/topology-history.js';
import { Routes } from '../../../src/client/routing/routes.js';
import { ClusterView } from '../../../src/cluster/cluster-view.js';
import { withShard } from '../../../src/meta/commands/effect.js';
import { digestTopology, applyPatch } from '../../../src/meta/topology/patch.js';
import { parseTopology, type Topology } from '../../../src/meta/topology/topology.js';
import { overlayRanges } from '../../../src/slots/slot-map.js';
import { slot } from '../../../src/slots/slot.js';
import { median } from '../median.js';

export const changeCostColumns = [
  'sent as',
  'to a node B',
  'to a client B',
  'sender ms',
  'node ms',
  'client ms',
];

/** Number of measurement rounds for incremental (`change`) and full (`whole`) updates. */
const roundsByFormat = { change: 61, whole: 7 } as const;
type UpdateFormat = keyof typeof roundsByFormat;

const eventCodec = createCodec<WatchEvent>('quorate.v1.WatchEvent');

/** Moves one slot and changes one shard, so that both the slot list and the shard list change. */
function applySampleChange(topology: Topology, round: number): Topology {
  const { version, shards, slots } = topology;
  const shard = shards[round];
  if (shard === undefined) throw new RangeError(`too few shards for round ${round}`);
  const moved = { first: 8000 + round, last: 8000 + round, shard: shard.id, epoch: 3 };
  return {
    ...withShard(topology, { ...shard, replicas: shard.replicas.toReversed() }),
    version: version + 1,
    slots: overlayRanges(slots, [moved]),
  };
}

class TopologyUpdateEncoder {
  private readonly history = new TopologyHistory();

  /** Encodes a topology change as two watch events: one for nodes and one for clients. */
  encodeUpdate(
    form: UpdateFormat,
    before: Topology,
    after: Topology,
  ): readonly [Uint8Array, Uint8Array] {
    this.history.record(before);
    this.history.record(after);
    if (form === 'whole')
      return [
        eventCodec.encode({ topology: buildTopologyReply(after) }),
        eventCodec.encode({ topology: buildRoutingReply(after) }),
      ];
    const [step] = this.history.findDeltasSince(before.version, digestTopology(before)) ?? [];
    if (step === undefined) throw new Error(`no change from version ${before.version} was kept`);
    return [step.forNodes, step.forClients];
  }
}

/**
 * Processes a watch event as a node does: updates its topology, records the change for its own
 * watchers, and routes one request with the new slot map.
 */
function applyUpdateAtNode(view: ClusterView, history: TopologyHistory, bytes: Uint8Array): void {
  const { topology, patches = [] } = eventCodec.decode(bytes);
  view.update(
    topology ? parseTopology(topology.document) : patches.reduce(applyPatch, view.topology),
  );
  history.record(view.topology);
  view.findOwningShard(slot(0));
}

function applyUpdateAtClient(routes: Routes, bytes: Uint8Array): void {
  const { topology, changes = [] } = eventCodec.decode(bytes);
  if (topology) routes.applyTopology(topology);
  for (const change of changes) routes.applyChange(change);
}

/** Returns this process's CPU time, which background load affects less than wall-clock time. */
function readCpuMs(): number {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1000;
}

/**
 * Measures the size and CPU cost of a topology change in the given format, and returns a table row
 * that matches `changeCostColumns`.
 */
export function measureChangeCosts(first: Topology, form: UpdateFormat): readonly string[] {
  const [sender, view, history, routes] = [
    new TopologyUpdateEncoder(),
    new ClusterView(),
    new TopologyHistory(),
    new Routes(['seed:1']),
  ];
  view.update(parseTopology(JSON.stringify(first)));
  routes.applyTopology(buildRoutingReply(first));
  const ms: Record<'sender' | 'node' | 'client', number[]> = { sender: [], node: [], client: [] };
  let topology = first;
  let bytes: readonly number[] = [];
  for (let round = 0; round < roundsByFormat[form]; round++) {
    const before = topology;
    topology = applySampleChange(before, round);
    const started = readCpuMs();
    const [forNode, forClient] = sender.encodeUpdate(form, before, topology);
    const sent = readCpuMs();
    applyUpdateAtNode(view, history, forNode);
    const read = readCpuMs();
    applyUpdateAtClient(routes, forClient);
    ms.client.push(readCpuMs() - read);
    ms.node.push(read - sent);
    ms.sender.push(sent - started);
    bytes = [forNode.byteLength, forClient.byteLength];
  }
  if (
    digestTopology(view.topology) !== digestTopology(topology) ||
    routes.mapVersion !== topology.version
  )
    throw new Error(`the node or the client did not reach version ${topology.version}`);
  const medians = [ms.sender, ms.node, ms.client].map((times) => median(times).toFixed(2));
  return [form, ...bytes.map(String), ...medians];
}
