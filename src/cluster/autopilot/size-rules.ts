/**
 * The autopilot's rules for splits and merges, which never undo each other. An oversized
 * shard is split only if both parts get at least a quarter of the setting `shardMibMax`, and shards
 * are merged only if the result is smaller than that quarter. Splits for idle nodes stop at one
 * shard per node, and merges stop at two. Pins stay where the operator put them. The functions are
 * pure.
 */
import type { AutopilotProblem } from '../../../proto/messages.js';
import type { NodeId } from '../../../raft/index.js';
import { instanceLabel } from '../../config/instance-label.js';
import { MiB } from '../../runtime/bytes.js';
import { Placement, type Refusal } from '../../meta/topology/placement.js';
import { getSetting } from '../../meta/topology/settings.js';
import {
  findNode,
  getNodeHost,
  getNodeZone,
  type ShardRecord,
  type Topology,
} from '../../meta/topology/topology.js';
import { formatBytes, formatDuration, formatNames } from '../../overview/format.js';
import { describeSlot } from '../../overview/large-slots.js';
import { listVotingNodes } from '../../meta/topology/readers.js';
import { slotCount } from '../../slots/slot.js';
import { listShardSpans } from '../../slots/slot-map.js';
import { countSlots, iterateSlots, type SlotSpan } from '../../slots/slot-spans.js';
import { divideSlots, sortHeaviestFirst, sumWeights } from '../../slots/slot-weights.js';
import { nextReplicaMove } from '../balancing.js';
import type { ShardFigures } from './figures.js';
import {
  awaitsCopies,
  describeMissingRoom,
  type Action,
  type MeasuredCluster,
  type RuleInput,
} from './rule.js';

interface MeasuredShard extends ShardFigures {
  readonly shard: ShardRecord;
}

/** The slots that a split moves. */
interface Half {
  readonly slots: readonly SlotSpan[];
  readonly bytes: number;
  /** The disk space of these slots, if they compress like the rest of the shard. */
  readonly diskBytes: number;
  /** The size of the whole shard, without the slots that it has handed over but not yet deleted. */
  readonly shardBytes: number;
}

function getShardBytesMax({ settings }: Topology): number {
  return getSetting(settings, 'shardMibMax') * MiB;
}

function listSmallestFirst({ topology, figures }: MeasuredCluster): readonly MeasuredShard[] {
  return topology.shards
    .flatMap((shard) => {
      const measured = figures.shards.get(shard.id);
      return measured === undefined ? [] : [{ shard, ...measured }];
    })
    .sort((a, b) => a.bytes - b.bytes || a.slotCount - b.slotCount);
}

/** Lists the shards that the rules may split, and whose slots must therefore be measured. */
export function listSplitCandidates(cluster: MeasuredCluster): readonly ShardRecord[] {
  const forCount = chooseShardForIdleNode(cluster);
  return [...listOversized(cluster), ...(forCount === undefined ? [] : [forCount])];
}

function listOversized(cluster: MeasuredCluster): readonly ShardRecord[] {
  const bytesMax = getShardBytesMax(cluster.topology);
  return listSmallestFirst(cluster)
    .filter(({ bytes }) => bytes > bytesMax)
    .map(({ shard }) => shard)
    .reverse();
}

export function* splitLargeShards(input: RuleInput): Generator<Action> {
  const bytesMax = getShardBytesMax(input.topology);
  let failedBytes = Infinity;
  for (const shard of listOversized(input)) {
    const half = input.isHeld(shard) ? undefined : chooseHalf(input, shard);
    if (half === undefined || half.shardBytes <= bytesMax || half.bytes < bytesMax / 4) continue;
    // Placing is costly, so after a shard has found no room, only much smaller ones are tried.
    if (half.diskBytes > failedBytes / 2) continue;
    failedBytes = half.diskBytes;
    const reason = `it holds ${formatBytes(half.shardBytes)}, and the limit is ${formatBytes(bytesMax)}`;
    yield splitShard(input, shard, half, { reason, shards: [shard] });
  }
}

/**
 * Splits shards until every node holds a replica. A node that only follows is no reason to split,
 * because the same load costs more on more shards. However, an operator adds instances to use more
 * cores, so a cluster that has them gets one shard per node. A hold
 * on any shard stops this rule, because more shards would revert a manual merge.
 */
export function* splitForIdleNodes(input: RuleInput): Generator<Action> {
  const { topology, placement, isHeld } = input;
  const shard = chooseShardForIdleNode(input);
  const half = shard && chooseHalf(input, shard);
  if (shard === undefined || half === undefined || topology.shards.some(isHeld)) return;
  const canTakeReplica = (node: NodeId): boolean =>
    placement.hasRoom(node, 0) &&
    (!awaitsCopies(topology, shard) || isAsSafe(input, shard, [node]));
  if (listSecondaryInstances(topology).some(canTakeReplica)) {
    const reason = `there are fewer shards than the ${countUpNodes(topology)} nodes, so not every instance can lead one`;
    yield splitShard(input, shard, half, { reason, shards: topology.shards });
    return;
  }
  const idle = listIdleNodes(topology).filter(canTakeReplica);
  if (idle.length === 0) return;
  // If the balancer can give an idle node one of the existing replicas, no new shard is needed yet.
  const move = nextReplicaMove(topology, placement, (each) => !awaitsCopies(topology, each));
  if (move !== undefined && idle.includes(move.to)) return;
  const reason = `${formatNames('node', idle)} would otherwise hold no replica`;
  yield splitShard(input, shard, half, { reason, shards: topology.shards });
}

/** Lists the nodes that are up and hold no replica. A shard without slots, as after a failed split, does not count. */
function listIdleNodes({ nodes, shards, slots, pins }: Topology): readonly NodeId[] {
  const serving = new Set([...slots, ...pins].map(({ shard }) => shard));
  const used = new Set(shards.filter(({ id }) => serving.has(id)).flatMap(listNodes));
  return listVotingNodes({ nodes })
    .filter(({ id, state }) => state === 'up' && !used.has(id))
    .map(({ id }) => id);
}

/** Lists the instances that are up, except the first of each machine. */
function listSecondaryInstances({ nodes }: Topology): readonly NodeId[] {
  return nodes
    .filter(({ state, labels }) => state === 'up' && (labels[instanceLabel] ?? '1') !== '1')
    .map(({ id }) => id);
}

/**
 * Chooses the shard to split if there are fewer shards than nodes, and a node is idle or a machine
 * has several instances. It takes the largest one that has at least the average number of slots,
 * because a few huge slots cannot be divided evenly.
 */
function chooseShardForIdleNode(cluster: MeasuredCluster): ShardRecord | undefined {
  const { topology } = cluster;
  const serving = listSmallestFirst(cluster).filter((each) => each.slotCount > 0);
  if (serving.length >= countUpNodes(topology)) return undefined;
  if (listIdleNodes(topology).length === 0 && listSecondaryInstances(topology).length === 0)
    return undefined;
  return serving.findLast((each) => each.slotCount >= Math.floor(slotCount / serving.length))
    ?.shard;
}

function chooseHalf({ topology, figures }: MeasuredCluster, { id }: ShardRecord): Half | undefined {
  const sizes = figures.slotSizes.get(id);
  if (sizes === undefined) return undefined;
  const spans = listShardSpans(topology.slots, id);
  const [slots = []] = countSlots(spans) < 2 ? [] : divideSlots(spans, sizes, 2);
  const bytes = sumWeights(iterateSlots(slots), sizes);
  const shardBytes = sumWeights(sizes.keys(), sizes);
  const diskBytes = ((figures.shards.get(id)?.diskBytes ?? 0) * bytes) / Math.max(1, shardBytes);
  return { slots, bytes, diskBytes, shardBytes };
}

/**
 * Returns the action that moves half of `source` to another shard. It prefers an existing shard
 * without slots to a new one, because a failed split leaves such a shard behind.
 */
function splitShard(
  input: RuleInput,
  source: ShardRecord,
  { slots, bytes, diskBytes }: Half,
  cause: Pick<Action, 'reason' | 'shards'>,
): Action {
  const { topology, figures, placement } = input;
  const { id, replication } = source;
  const empty = topology.shards.find(
    (shard) =>
      figures.shards.get(shard.id)?.slotCount === 0 &&
      isAsSafe(input, source, listNodes(shard)) &&
      isFree(input, shard) &&
      hasRoom(input, shard, diskBytes),
  );
  const what = `split shard ${id}, and move ${formatBytes(bytes)} to shard ${empty?.id ?? topology.next.shard}`;
  if (empty !== undefined) {
    const moves = [{ slots, source: id, target: empty.id }];
    return {
      kind: 'ready',
      what,
      reason: cause.reason,
      shards: [...cause.shards, empty],
      createChange: (nowMs) => ({ kind: 'startMigrations', moves, nowMs }),
    };
  }
  const eligible = awaitsCopies(topology, source)
    ? listVotingNodes(topology).filter((node) => isAsSafe(input, source, [node.id]))
    : listVotingNodes(topology);
  const nodes = Placement.fromTopology({ ...topology, nodes: eligible }, figures).placeShard(
    replication,
    diskBytes,
  );
  if (
    !isAsSafe(input, source, nodes) ||
    !nodes.every((node) => placement.hasRoom(node, diskBytes))
  ) {
    // If the chosen nodes all have room, they are too few or in too few zones. The source's own
    // nodes would be a safe choice, so one of them must lack room.
    const shortage = findShortage(placement, [...nodes, ...listNodes(source)], diskBytes);
    return {
      kind: 'waiting',
      what: `split shard ${id}`,
      ...cause,
      ...describeMissingRoom(placement, shortage),
    };
  }
  const split = {
    kind: 'splitShard',
    shard: id,
    into: 2,
    shares: [slots],
    placement: [nodes],
  } as const;
  return { kind: 'ready', what, ...cause, createChange: (nowMs) => ({ ...split, nowMs }) };
}

/** Returns the shortage of the first of `nodes` that has no room for `bytes` more, if there is one. */
function findShortage(
  placement: Placement,
  nodes: readonly NodeId[],
  bytes: number,
): Refusal | undefined {
  return nodes
    .map((node) => placement.findRefusal({ others: [], bytes }, 'optional', (id) => id === node))
    .find((refusal) => refusal?.kind === 'space');
}

/**
 * Merges the smallest shard into the next smallest that can take its data. A hold on any shard
 * stops this rule, because fewer shards would revert a manual split.
 */
export function* mergeSmallShards(input: RuleInput): Generator<Action> {
  const { topology, figures, placement } = input;
  const { settings, shards } = topology;
  // Nodes that are down are counted too, so that their return does not cause a split.
  const nodeCount = listVotingNodes(topology).filter(({ state }) => state !== 'removed').length;
  if (
    shards.length <= Math.max(getSetting(settings, 'shardsMin'), 2 * nodeCount) ||
    shards.some(input.isHeld)
  )
    return;
  const bytesMax = getShardBytesMax(topology) / 4;
  const small = listSmallestFirst(input).filter(
    ({ shard, bytes }) => bytes < bytesMax && isFree(input, shard),
  );
  const replication = small.reduce(
    (least, { shard }) => Math.min(least, shard.replication),
    Infinity,
  );
  const source = small.find(({ shard }) => shard.replication === replication);
  if (source === undefined) return;
  const isTarget = (each: MeasuredShard): boolean =>
    each !== source &&
    source.bytes + each.bytes < bytesMax &&
    isAsSafe(input, source.shard, listNodes(each.shard));
  const target =
    small.find((each) => hasRoom(input, each.shard, source.diskBytes) && isTarget(each)) ??
    small.find(isTarget);
  if (target === undefined) return;
  const description = {
    what: `merge shard ${source.shard.id} into shard ${target.shard.id}`,
    reason: `together they hold ${formatBytes(source.bytes + target.bytes)}, which is less than ${formatBytes(bytesMax)}`,
    shards,
  };
  if (!hasRoom(input, target.shard, source.diskBytes)) {
    const shortage = findShortage(placement, listNodes(target.shard), source.diskBytes);
    // Small shards do no harm, so the plan shows this wait, but it raises no warning.
    const { waitingFor } = describeMissingRoom(placement, shortage);
    yield { kind: 'waiting', ...description, waitingFor, remedy: undefined };
    return;
  }
  const leftMs = getSetting(settings, 'mergeAfterMs') - figures.calmMs;
  const merge = { kind: 'mergeShard', shard: source.shard.id, into: [target.shard.id] } as const;
  yield leftMs > 0
    ? {
        kind: 'waiting',
        ...description,
        waitingFor: `another ${formatDuration(leftMs)} without a busy node (setting mergeAfterMs)`,
        remedy: undefined,
      }
    : { kind: 'ready', ...description, createChange: (nowMs) => ({ ...merge, nowMs }) };
}

/** Reports each shard that is too large, and that no split would make much smaller. */
export function listLargeSlotProblems(cluster: MeasuredCluster): AutopilotProblem[] {
  const bytesMax = getShardBytesMax(cluster.topology);
  return listOversized(cluster).flatMap((shard) => {
    const sizes = cluster.figures.slotSizes.get(shard.id) ?? new Map<number, number>();
    const half = chooseHalf(cluster, shard);
    if (half === undefined || half.shardBytes <= bytesMax || half.bytes >= bytesMax / 4) return [];
    const [slot = 0] = sortHeaviestFirst(sizes.keys(), sizes);
    return {
      kind: 'slot_too_large',
      subject: shard.id,
      text: `shard ${shard.id} exceeds ${formatBytes(bytesMax)} and cannot be split: ${describeSlot(slot)} holds ${formatBytes(sizes.get(slot) ?? 0)}`,
      remedy:
        'A slot cannot be divided. Spread its keys over more hash tags or databases, or accept larger shards with ' +
        '`quorate cluster settings shardMibMax`.',
    };
  });
}

/** Returns true if a shard may be merged or receive slots: it has no pin and no recent manual change. */
function isFree({ topology, isHeld }: RuleInput, shard: ShardRecord): boolean {
  return (
    !isHeld(shard) &&
    !topology.pins.some((pin) => pin.shard === shard.id || pin.target === shard.id)
  );
}

/**
 * Returns true if a shard with replicas on `nodes` would survive at least as many failures as
 * `source`, so that slots may move there.
 */
function isAsSafe(
  { topology, placement }: RuleInput,
  source: ShardRecord,
  nodes: readonly NodeId[],
): boolean {
  const present = listNodes(source);
  const countDomains = (ids: readonly NodeId[], getDomain: typeof getNodeHost): number =>
    new Set(ids.flatMap((id) => findNode(topology, id) ?? []).map(getDomain)).size;
  if (nodes.length === 1 && awaitsCopies(topology, source))
    return countDomains([...present, ...nodes], getNodeHost) === 1;
  return (
    nodes.length >= present.length &&
    countDomains(nodes, getNodeZone) >= countDomains(present, getNodeZone) &&
    (placement.survivesZoneLoss(nodes) || !placement.survivesZoneLoss(present))
  );
}

const listNodes = ({ replicas }: ShardRecord): readonly NodeId[] =>
  replicas.map(({ node }) => node);

function hasRoom({ placement }: RuleInput, { replicas }: ShardRecord, bytes: number): boolean {
  return replicas.every(({ node }) => placement.hasRoom(node, bytes));
}

function countUpNodes(topology: Topology): number {
  return listVotingNodes(topology).filter(({ state }) => state === 'up').length;
}
