/**
 * Replica placement: chooses the nodes for the replicas of shards and of the metadata group. These
 * rules rank the nodes for a replica, and an earlier rule outweighs all later ones:
 *
 * 1. The host has no other replica of the group, and the disk keeps twice its reserve free. A node
 *    that fails this rule is never chosen.
 * 2. The zone, and then the machine (`getNodeMachine`), has the fewest other replicas of the group.
 * 3. The disk stays below the low watermark.
 * 4. The host, and then the node on it, has the lowest `(replicas + 1/2) / weight`. This is the
 *    Sainte-Laguë method, by which nodes of equal weight end up within one replica of each other.
 *
 * The first replica in a list is the preferred leader. All sizes are those on disk, after
 * compression. The code is pure.
 */
import type { NodeId } from '../../../raft/index.js';
import { getDiskWatermarks, type DiskWatermarks } from '../../config/autopilot.js';
import { balanceLeaders } from './leader-balancing.js';
import { getSetting } from './settings.js';
import {
  findShard,
  getNodeHost,
  getNodeMachine,
  getNodeZone,
  listPossibleMembers,
  type NodeRecord,
  type ReplicaRecord,
  type Topology,
} from './topology.js';

export interface DiskFigures {
  readonly sizeBytes: number;
  readonly freeBytes: number;
  readonly reserveBytes: number;
  /** The size of each replica that the node had at the time of the measurement, by shard id. */
  readonly replicaBytes: ReadonlyMap<number, number>;
}

/**
 * The measurements of disks, by node id, and of shards, by shard id. A disk without one is assumed
 * to have room, and a shard without one to be empty.
 */
export interface SpaceFigures {
  readonly nodes: ReadonlyMap<number, DiskFigures>;
  readonly shards: ReadonlyMap<number, { readonly diskBytes: number }>;
}

/** A replica that needs a node. */
export interface NewReplica {
  /** The nodes of the group's other replicas. */
  readonly others: readonly NodeId[];
  readonly bytes: number;
}

/** The free space that a node lacks. */
export interface Shortage {
  readonly kind: 'space';
  readonly node: NodeId;
  readonly missingBytes: number;
}

/** Why no node takes a replica: every host has one of the group already, or the disks lack space. */
export type Refusal = { readonly kind: 'hosts' } | Shortage;

/**
 * How much room a new replica must leave on its disk. A required one, as in a repair, must leave twice
 * the reserve free. An optional one must also keep the disk's usage below the low watermark.
 */
export type Necessity = 'required' | 'optional';

interface PlacementLoad {
  weight: number;
  replicas: number;
  /** The number of shards whose preferred leader is on this node or host. */
  leaders: number;
}

interface NodeLoad extends PlacementLoad {
  readonly id: NodeId;
  readonly isUp: boolean;
  readonly host: HostLoad;
  readonly zone: string;
  readonly machine: string;
}

/** The functions that name the failure domains over which a placement spreads a group. */
interface Domains {
  readonly getZone: (node: NodeRecord) => string;
  readonly getMachine: (node: NodeRecord) => string;
}

/** The load of a host, summed over those of its nodes that are up. */
interface HostLoad extends PlacementLoad {
  readonly nodes: NodeLoad[];
  /** The data that is still to be copied to the host, whose nodes are assumed to share a disk. */
  incomingBytes: number;
}

export class Placement {
  readonly watermarks: DiskWatermarks;
  private readonly nodes = new Map<NodeId, NodeLoad>();
  private readonly hosts = new Set<HostLoad>();
  private readonly figures: SpaceFigures | undefined;

  private constructor(
    topology: Topology,
    { getZone, getMachine }: Domains,
    figures?: SpaceFigures,
  ) {
    this.figures = figures;
    this.watermarks = getDiskWatermarks(getSetting(topology.settings, 'diskPercentMax'));
    const hosts = new Map<string, HostLoad>();
    for (const record of topology.nodes) {
      const { id, weight, state } = record;
      const name = getNodeHost(record);
      const host = hosts.get(name) ?? {
        weight: 0,
        replicas: 0,
        leaders: 0,
        incomingBytes: 0,
        nodes: [],
      };
      // A read replica takes no voters, so it is treated like a node that is down.
      const isUp = state === 'up' && record.role !== 'reader';
      const [zone, machine] = [getZone(record), getMachine(record)];
      const node = { id, isUp, host, zone, machine, weight, replicas: 0, leaders: 0 };
      hosts.set(name, host);
      this.nodes.set(id, node);
      if (!isUp) continue;
      host.weight += weight;
      host.nodes.push(node);
      this.hosts.add(host);
    }
    for (const { id: shard, replicas } of topology.shards)
      replicas.forEach(({ node: id }, at) => {
        const node = this.nodes.get(id);
        if (node?.isUp !== true) return;
        const presentBytes = figures?.nodes.get(id)?.replicaBytes.get(shard) ?? 0;
        addReplica(node, Math.max(0, this.getShardBytes(shard) - presentBytes));
        if (at === 0) addLeader(node);
      });
  }

  /** Creates a placement over the nodes that are up, starting from their current replicas. */
  static fromTopology(topology: Topology, figures?: SpaceFigures): Placement {
    return new Placement(topology, { getZone: getNodeZone, getMachine: getNodeMachine }, figures);
  }

  /**
   * Creates a placement that ignores zones, addresses and disks. `apply` uses it for commands that name no
   * nodes, so its choices must never change.
   */
  static ignoringZones(topology: Topology): Placement {
    return new Placement(topology, { getZone: getNodeHost, getMachine: getNodeHost });
  }

  /** The number of hosts with a node that is up, which limits the replication factor. */
  get hostCount(): number {
    return this.hosts.size;
  }

  /** Describes a new replica of a shard, which replaces the one on `leaving` if that is given. */
  describeReplica(
    { id, replicas }: { readonly id: number; readonly replicas: readonly ReplicaRecord[] },
    leaving?: number,
  ): NewReplica {
    const others = replicas.map(({ node }) => node).filter((node) => node !== leaving);
    return { others, bytes: this.getShardBytes(id) };
  }

  /**
   * Ranks a node for a replica by rules 1 to 3 at the top of this file. A lower rank is better, and
   * Infinity excludes the node.
   */
  rank(id: NodeId, { others, bytes }: NewReplica): number {
    if (this.countMissingBytes(id, bytes, 'required') > 0) return Infinity;
    if (!this.isOnFreeHost(id, others)) return Infinity;
    return 2 * this.rankCrowding(id, others) + (this.hasRoom(id, bytes) ? 0 : 1);
  }

  /** Counts the nodes among `others` that are in the same zone as node `id`. */
  countInZone(id: NodeId, others: readonly NodeId[]): number {
    const zone = this.nodes.get(id)?.zone;
    return others.reduce((count, other) => count + Number(this.nodes.get(other)?.zone === zone), 0);
  }

  /**
   * Returns true if a node's disk can take `bytes` more, and still stay below the low watermark and
   * keep twice its reserve free.
   */
  hasRoom(id: NodeId, bytes: number): boolean {
    return this.countMissingBytes(id, bytes, 'optional') <= 0;
  }

  /**
   * Explains why no eligible node can take a replica, or returns undefined if one can. If space is
   * the cause, the result names the node that lacks the fewest bytes.
   */
  findRefusal(
    { others, bytes }: NewReplica,
    necessity: Necessity,
    isEligible: (id: NodeId) => boolean = () => true,
  ): Refusal | undefined {
    let least: Shortage | undefined;
    for (const node of this.nodes.keys()) {
      if (!this.isOnFreeHost(node, others) || !isEligible(node)) continue;
      const missingBytes = this.countMissingBytes(node, bytes, necessity);
      if (missingBytes <= 0) return undefined;
      if (least === undefined || missingBytes < least.missingBytes)
        least = { kind: 'space', node, missingBytes };
    }
    return least ?? { kind: 'hosts' };
  }

  /**
   * Returns the space that a node lacks if the replicas that are being copied to it would use up its
   * disk's reserve, and so cannot complete. Returns undefined if they fit.
   */
  findOverflow(node: NodeId): Shortage | undefined {
    if (this.getFreeBytes(node) >= (this.figures?.nodes.get(node)?.reserveBytes ?? 0))
      return undefined;
    return { kind: 'space', node, missingBytes: this.countMissingBytes(node, 0, 'required') };
  }

  /** Returns true if a move does not concentrate the group in a zone or on a machine. */
  keepsSpread({ others }: NewReplica, from: NodeId, to: NodeId): boolean {
    return this.rankCrowding(to, others) <= this.rankCrowding(from, others);
  }

  /**
   * Returns true if node `to` may hold the replica (rule 1), and the move keeps the group's spread
   * over the zones and machines.
   */
  isSafeMove(replica: NewReplica, from: NodeId, to: NodeId): boolean {
    return from !== to && this.keepsSpread(replica, from, to) && this.rank(to, replica) < Infinity;
  }

  /** Returns true if a group on these nodes keeps its majority when any one zone fails. */
  survivesZoneLoss(nodes: readonly NodeId[]): boolean {
    return nodes.length > 0 && nodes.every((id) => 2 * this.countInZone(id, nodes) < nodes.length);
  }

  /**
   * Returns true if an optional move is allowed: it must be safe, and leave the receiving disk
   * below the low watermark.
   */
  allowsMove(replica: NewReplica, from: NodeId, to: NodeId): boolean {
    return this.isSafeMove(replica, from, to) && this.hasRoom(to, replica.bytes);
  }

  /**
   * Returns the best eligible node for a replica. Unlike `placeReplica`, it does not add the
   * replica to that node's load.
   */
  chooseNode(
    replica: NewReplica,
    isEligible: (id: NodeId) => boolean = () => true,
  ): NodeId | undefined {
    let best: NodeLoad[] = [];
    let bestRank = Number.MAX_VALUE;
    for (const { nodes } of this.hosts)
      for (const node of nodes) {
        const rank = isEligible(node.id) ? this.rank(node.id, replica) : Infinity;
        if (rank < bestRank) [best, bestRank] = [[], rank];
        if (rank === bestRank) best.push(node);
      }
    const host = leastLoaded(best.map((node) => node.host));
    return leastLoaded(best.filter((node) => node.host === host))?.id;
  }

  /** Chooses the best node for a replica, and adds the replica to that node's load. */
  placeReplica(replica: NewReplica): NodeId | undefined {
    const id = this.chooseNode(replica);
    const node = id === undefined ? undefined : this.nodes.get(id);
    if (node !== undefined) addReplica(node, replica.bytes);
    return id;
  }

  /**
   * Chooses the nodes for a new shard, preferred leader first, and adds the replicas to their load.
   * It returns fewer than `replication` nodes if too few pass rule 1.
   */
  placeShard(replication: number, bytes = 0): readonly NodeId[] {
    const chosen: NodeId[] = [];
    while (chosen.length < replication) {
      const id = this.placeReplica({ others: chosen, bytes });
      if (id === undefined) break;
      chosen.push(id);
    }
    const nodes = chosen.flatMap((id) => this.nodes.get(id) ?? []);
    if (nodes.length === 0) return [];
    const leader = nodes.reduce((best, node) => (hasFewerLeaders(node, best) ? node : best));
    addLeader(leader);
    return [leader.id, ...chosen.filter((id) => id !== leader.id)];
  }

  /** Chooses the nodes for all shards of a new cluster, and balances the preferred leaders. */
  placeShards(count: number, replication: number): readonly (readonly NodeId[])[] {
    const placed = Array.from({ length: count }, () => this.placeShard(replication));
    const nodes = [...this.hosts].flatMap((host) => host.nodes);
    return balanceLeaders(placed, new Map(nodes.map(({ id, weight }) => [id, weight])));
  }

  /** Ranks a node by rule 2. One replica in its zone outweighs any number on its machine. */
  private rankCrowding(id: NodeId, others: readonly NodeId[]): number {
    const machine = this.nodes.get(id)?.machine;
    const onMachine = others.filter((other) => this.nodes.get(other)?.machine === machine).length;
    return (others.length + 1) * this.countInZone(id, others) + onMachine;
  }

  /** Returns true if a node is up, and none of `others` is on its host. */
  private isOnFreeHost(id: NodeId, others: readonly NodeId[]): boolean {
    const node = this.nodes.get(id);
    if (node?.isUp !== true) return false;
    return !others.some((other) => this.nodes.get(other)?.host === node.host);
  }

  /** Returns how much more free space a node needs to take `bytes`. It has room at 0 or less. */
  private countMissingBytes(id: NodeId, bytes: number, necessity: Necessity): number {
    const disk = this.figures?.nodes.get(id);
    if (disk === undefined) return 0;
    const headroomBytes = necessity === 'optional' ? (1 - this.watermarks.low) * disk.sizeBytes : 0;
    return bytes + Math.max(2 * disk.reserveBytes, headroomBytes) - this.getFreeBytes(id);
  }

  /** Returns a node's free disk space, minus the data that is still to be copied to its host. */
  private getFreeBytes(id: NodeId): number {
    const freeBytes = this.figures?.nodes.get(id)?.freeBytes ?? Infinity;
    return freeBytes - (this.nodes.get(id)?.host.incomingBytes ?? 0);
  }

  private getShardBytes(id: number): number {
    return this.figures?.shards.get(id)?.diskBytes ?? 0;
  }
}

/**
 * Chooses a node for a new replica of the shard, which replaces the one on `leaving` if that is
 * given. Returns undefined if no node passes rule 1.
 */
export function placeReplacement(
  topology: Topology,
  id: number,
  leaving?: NodeId,
  placement = Placement.fromTopology(topology),
): NodeId | undefined {
  const shard = findShard(topology, id);
  if (shard === undefined) return undefined;
  const replicas = listPossibleMembers(topology, shard);
  return placement.chooseNode(
    placement.describeReplica({ id, replicas }, leaving),
    (node) => node !== leaving,
  );
}

function addReplica(node: NodeLoad, bytes: number): void {
  node.replicas++;
  node.host.replicas++;
  node.host.incomingBytes += bytes;
}

function addLeader(node: NodeLoad): void {
  node.leaders++;
  node.host.leaders++;
}

/**
 * Returns the node or host with the fewest replicas per weight. Ties go to the one with fewer
 * leaders, and then to the first.
 */
function leastLoaded<L extends PlacementLoad>(loads: readonly L[]): L | undefined {
  let least: L | undefined;
  for (const load of loads) {
    const difference =
      least === undefined
        ? -1
        : (load.replicas + 0.5) / load.weight - (least.replicas + 0.5) / least.weight;
    if (difference < 0 || (difference === 0 && least !== undefined && hasFewerLeaders(load, least)))
      least = load;
  }
  return least;
}

function hasFewerLeaders(a: PlacementLoad, b: PlacementLoad): boolean {
  return (a.leaders + 0.5) / a.weight < (b.leaders + 0.5) / b.weight;
}
