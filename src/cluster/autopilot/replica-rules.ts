/**
 * The autopilot's rules for replicas and leaders. No rule undoes the work of an earlier one. A move
 * that frees disk space keeps the shard's spread over the zones. A move that balances replica
 * counts does so too, and leaves the receiving disk below the low watermark, whereas replicas leave
 * a disk only above the high watermark. The functions are pure.
 */
import type { NodeId } from '../../../raft/index.js';
import { Placement } from '../../meta/topology/placement.js';
import { getSetting } from '../../meta/topology/settings.js';
import {
  findNode,
  findRunningReplacement,
  findShard,
  getNodeZone,
  metadataGroup,
  type ShardRecord,
  type Topology,
} from '../../meta/topology/topology.js';
import { nextReplicaMove, planLeaderMoves } from '../balancing.js';
import { listVotingNodes } from '../../meta/topology/readers.js';
import { spreadMetadataOverZones } from '../metadata-members.js';
import { describeRefusal } from '../waits.js';
import { getWaitingTimes } from './figures.js';
import {
  awaitsCopies,
  describeMissingRoom,
  formatPercent,
  type Action,
  type ReadyAction,
  type RuleInput,
} from './rule.js';

/**
 * Adds replicas to shards that have fewer than the setting `replicas`. With too few hosts, it stops
 * at the largest possible odd number, because one more replica would not let the shard survive more
 * failures.
 */
export function* addReplicas(input: RuleInput): Generator<Action> {
  const { topology, figures, placement } = input;
  const wanted = getSetting(topology.settings, 'replicas');
  const isStable = (node: NodeId): boolean => !figures.flappingNodes.includes(node);
  for (const shard of topology.shards) {
    if (shard.replication >= wanted || !isMovable(input, shard)) continue;
    const { others, bytes } = placement.describeReplica(shard);
    const nodes = [...others];
    while (nodes.length < wanted) {
      const next = placement.chooseNode({ others: nodes, bytes }, isStable);
      if (next === undefined) break;
      nodes.push(next);
    }
    const count = nodes.length < wanted && nodes.length % 2 === 0 ? nodes.length - 1 : nodes.length;
    const node = count > others.length ? nodes[others.length] : undefined;
    const cause = {
      reason: `shard ${shard.id} has ${others.length} of the ${wanted} replicas that the setting replicas asks for`,
      shards: [shard],
    };
    if (node === undefined) {
      const refusal = placement.findRefusal({ others: nodes, bytes }, 'required', isStable);
      const waitingFor = `${wanted} hosts with free disk space: add nodes, or lower the setting replicas`;
      // The warning `replication_low` reports a lack of hosts.
      const wait =
        refusal?.kind === 'space' ? describeRefusal(refusal) : { waitingFor, remedy: undefined };
      yield { kind: 'waiting', what: `add replicas to shard ${shard.id}`, ...cause, ...wait };
    } else
      yield {
        kind: 'ready',
        what: `add a replica of shard ${shard.id} on node ${node}`,
        ...cause,
        group: shard.id,
        createChange: () => ({ kind: 'addReplica', shard: shard.id, node }),
      };
  }
}

export function* spreadMetadata({ topology, figures }: RuleInput): Generator<Action> {
  const nodes = spreadMetadataOverZones(topology, figures);
  if (nodes === undefined) return;
  yield {
    kind: 'ready',
    what: `move the metadata group to nodes ${nodes.join(', ')}`,
    reason: 'too many of its replicas share a zone',
    shards: [],
    group: metadataGroup,
    createChange: () => ({ kind: 'setMetadata', nodes }),
  };
}

/** Moves a replica to a zone that has fewer replicas of its shard. */
export function* spreadOverZones(input: RuleInput): Generator<Action> {
  const { topology, placement } = input;
  const up = listVotingNodes(topology).filter(({ state }) => state === 'up');
  const onePerZone = [...new Map(up.map((node) => [getNodeZone(node), node.id])).values()];
  for (const shard of topology.shards)
    // The preferred leader comes last, so that it stays if another replica can go instead.
    for (const { node: from } of shard.replicas.toReversed()) {
      const replica = placement.describeReplica(shard, from);
      const sharing = placement.countInZone(from, replica.others);
      const isBetter = (to: NodeId): boolean => placement.countInZone(to, replica.others) < sharing;
      if (sharing === 0 || !onePerZone.some(isBetter) || !isMovable(input, shard)) continue;
      const to = placement.chooseNode(
        replica,
        (id) => isBetter(id) && placement.allowsMove(replica, from, id),
      );
      const zone = findNode(topology, from)?.labels['zone'];
      const place = zone === undefined ? 'on one machine' : `in zone ${zone}`;
      const reason = `${sharing + 1} of its ${shard.replicas.length} replicas are ${place}`;
      yield to === undefined
        ? awaitRoom(input, shard, { from, isEligible: isBetter }, reason)
        : moveReplica(shard, { from, to }, reason);
    }
}

/**
 * Moves replicas off the disks that are above the high watermark. It starts with the fullest disk,
 * and with the largest replica that fits on another node.
 */
export function* relieveDisks(input: RuleInput): Generator<Action> {
  const { topology, figures, placement } = input;
  const getBytes = (shard: number): number => figures.shards.get(shard)?.diskBytes ?? 0;
  const { high } = placement.watermarks;
  const full = listVotingNodes(topology).flatMap(({ id }) => {
    const { sizeBytes = 0, freeBytes = 0 } = figures.nodes.get(id) ?? {};
    const excess = sizeBytes - freeBytes - high * sizeBytes;
    if (excess <= 0) return [];
    const leaving = listShardsLeaving(input, id).reduce((sum, shard) => sum + getBytes(shard), 0);
    return excess > leaving ? [{ from: id, usage: 1 - freeBytes / sizeBytes }] : [];
  });
  const withRoom = listVotingNodes(topology).filter(({ id }) => placement.hasRoom(id, 0));
  for (const { from, usage } of full.sort((a, b) => b.usage - a.usage)) {
    const reason = `the disk of node ${from} is ${formatPercent(usage)} full, and the limit is ${formatPercent(high)}`;
    const shards = listShardsOn(topology, from).filter((shard) => isMovable(input, shard));
    for (const shard of shards.sort((a, b) => getBytes(b.id) - getBytes(a.id))) {
      const replica = placement.describeReplica(shard, from);
      const fits = (id: NodeId): boolean => placement.allowsMove(replica, from, id);
      // This test is much cheaper than ranking all nodes if most disks are full.
      const to = withRoom.some(({ id }) => fits(id))
        ? placement.chooseNode(replica, fits)
        : undefined;
      if (to === undefined) continue;
      yield moveReplica(shard, { from, to }, reason);
      return;
    }
    const [largest] = shards;
    if (largest !== undefined) yield awaitRoom(input, largest, { from }, reason);
  }
}

/** Lists the shards that are leaving a node, or left so recently that their space may not be free yet. */
function listShardsLeaving({ topology, figures }: RuleInput, node: NodeId): readonly number[] {
  const sinceMs = figures.wallMs - getWaitingTimes(topology).stableMs;
  return topology.operations.flatMap(({ state, replacement, endedMs = 0 }) => {
    const isRecent = state === 'running' || (state === 'done' && endedMs > sinceMs);
    return isRecent && replacement?.from.node === node ? [replacement.shard] : [];
  });
}

export function* balanceReplicaCounts(input: RuleInput): Generator<Action> {
  const { topology, placement } = input;
  const mayMove = (shard: ShardRecord): boolean =>
    !input.isHeld(shard) && !awaitsCopies(topology, shard);
  const fitting = nextReplicaMove(topology, placement, mayMove);
  const move = fitting ?? nextReplicaMove(topology, Placement.fromTopology(topology), mayMove);
  const shard = move && findShard(topology, move.shard);
  if (move === undefined || shard === undefined) return;
  const [more, fewer] = [move.from, move.to].map((node) => listShardsOn(topology, node).length);
  const reason = `node ${move.from} has ${more} replicas, and node ${move.to} has ${fewer}`;
  yield fitting === undefined
    ? awaitRoom(input, shard, { from: move.from, isEligible: (id) => id === move.to }, reason)
    : moveReplica(shard, move, reason);
}

export function* balanceLeaderCounts({ topology, isHeld }: RuleInput): Generator<Action> {
  const leaders = planLeaderMoves(topology, isHeld);
  const [first] = leaders;
  if (first === undefined) return;
  yield {
    kind: 'ready',
    what:
      leaders.length === 1
        ? `let node ${first.node} lead shard ${first.shard}`
        : `give ${leaders.length} shards another leader`,
    reason: 'some nodes lead more than their share',
    shards: leaders.flatMap(({ shard }) => findShard(topology, shard) ?? []),
    createChange: () => ({ kind: 'setLeaders', leaders }),
  };
}

function moveReplica(
  shard: ShardRecord,
  { from, to }: { readonly from: NodeId; readonly to: NodeId },
  reason: string,
): ReadyAction {
  return {
    kind: 'ready',
    what: `move shard ${shard.id} from node ${from} to node ${to}`,
    reason,
    shards: [shard],
    group: shard.id,
    createChange: (nowMs) => ({ kind: 'replaceReplica', shard: shard.id, from, to, nowMs }),
  };
}

function awaitRoom(
  { placement }: RuleInput,
  shard: ShardRecord,
  {
    from,
    isEligible = () => true,
  }: { readonly from: NodeId; readonly isEligible?: (to: NodeId) => boolean },
  reason: string,
): Action {
  const replica = placement.describeReplica(shard, from);
  const refusal = placement.findRefusal(
    replica,
    'optional',
    (to) => to !== from && isEligible(to) && placement.keepsSpread(replica, from, to),
  );
  const what = `move shard ${shard.id} off node ${from}`;
  return {
    kind: 'waiting',
    what,
    reason,
    shards: [shard],
    ...describeMissingRoom(placement, refusal),
  };
}

function isMovable({ topology, isHeld }: RuleInput, shard: ShardRecord): boolean {
  return !isHeld(shard) && findRunningReplacement(topology, shard.id) === undefined;
}

function listShardsOn({ shards }: Topology, id: NodeId): readonly ShardRecord[] {
  return shards.filter(({ replicas }) => replicas.some(({ node }) => node === id));
}
