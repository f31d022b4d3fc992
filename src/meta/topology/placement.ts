/**
 * Replica placement: chooses the nodes for a shard's replicas. Two replicas of a shard never share
 * a host, and each node gets replicas and preferred leaders in proportion to its weight. The first
 * replica in a list is the preferred leader.
 *
 * Placement uses the Sainte-Laguë method: it picks the host, and then the node on it, with the
 * lowest `(replicas + 1/2) / weight`. For example, nodes of equal weight end up within one replica
 * of each other, as far as the host rule allows. The code is pure.
 */
import type { NodeId } from '../../../raft/index.js';
import { balanceLeaders } from './leader-balancing.js';
import { getNodeHost, listPossibleMembers, type NodeRecord, type Topology } from './topology.js';

interface PlacementLoad {
  readonly weight: number;
  replicas: number;
  /** The number of shards whose preferred leader is on this node or host. */
  leaders: number;
}

interface NodeLoad extends PlacementLoad {
  readonly id: NodeId;
}

interface HostLoad extends PlacementLoad {
  readonly name: string;
  readonly nodes: readonly NodeLoad[];
}

export class Placement {
  private readonly hosts: readonly HostLoad[];

  private constructor(hosts: readonly HostLoad[]) {
    this.hosts = hosts;
  }

  /** Creates a placement over the nodes that are up, starting from their current replica counts. */
  static fromTopology(topology: Topology): Placement {
    const nodes = topology.nodes.filter(({ state }) => state === 'up').map(createEmptyNodeLoad);
    const loads = new Map(nodes.map(({ load }) => [load.id, load]));
    for (const { replicas } of topology.shards) {
      replicas.forEach(({ node }, at) => {
        const load = loads.get(node);
        if (load === undefined) return;
        load.replicas++;
        if (at === 0) load.leaders++;
      });
    }
    return new Placement(groupByHost(nodes));
  }

  /** The number of hosts with a node that is up, which limits the replication factor. */
  get hostCount(): number {
    return this.hosts.length;
  }

  /**
   * Chooses the nodes for all shards of a new cluster, and balances the preferred leaders across
   * the nodes.
   */
  placeShards(count: number, replication: number): readonly (readonly NodeId[])[] {
    const placed = Array.from({ length: count }, () => this.placeShard(replication));
    const nodes = this.hosts.flatMap((host) => host.nodes);
    return balanceLeaders(placed, new Map(nodes.map(({ id, weight }) => [id, weight])));
  }

  /**
   * Chooses the nodes for a new shard, preferred leader first, and adds the replicas to the load
   * counts.
   */
  placeShard(replication: number): readonly NodeId[] {
    const chosen: { host: HostLoad; node: NodeLoad }[] = [];
    const free = new Set(this.hosts);
    while (chosen.length < replication && free.size > 0) {
      const host = leastLoaded([...free]);
      if (host === undefined) break;
      const node = leastLoaded(host.nodes);
      if (node === undefined) break;
      free.delete(host);
      chosen.push({ host, node });
      host.replicas++;
      node.replicas++;
    }
    return orderLeaderFirst(chosen);
  }

  /** Chooses a node for one additional replica, avoiding the hosts in `taken`. */
  placeReplica(taken: ReadonlySet<string>): NodeId | undefined {
    const host = leastLoaded(this.hosts.filter(({ name }) => !taken.has(name)));
    const node = host === undefined ? undefined : leastLoaded(host.nodes);
    if (host === undefined || node === undefined) return undefined;
    host.replicas++;
    node.replicas++;
    return node.id;
  }
}

/**
 * Chooses a node for a new replica of the shard, which replaces the one on `leaving` if that is
 * given. Returns undefined if every available host already has a replica of the shard.
 */
export function placeReplacement(
  topology: Topology,
  shardId: number,
  leaving?: NodeId,
): NodeId | undefined {
  const shard = topology.shards.find(({ id }) => id === shardId);
  if (shard === undefined) return undefined;
  const taken = new Set<string>();
  for (const { node } of listPossibleMembers(topology, shard)) {
    const record = topology.nodes.find(({ id }) => id === node);
    if (record !== undefined && node !== leaving) taken.add(getNodeHost(record));
  }
  const others = topology.nodes.filter(({ id }) => id !== leaving);
  return Placement.fromTopology({ ...topology, nodes: others }).placeReplica(taken);
}

function createEmptyNodeLoad(node: NodeRecord): { host: string; load: NodeLoad } {
  return {
    host: getNodeHost(node),
    load: { id: node.id, weight: node.weight, replicas: 0, leaders: 0 },
  };
}

function groupByHost(nodes: readonly { host: string; load: NodeLoad }[]): readonly HostLoad[] {
  const groups = new Map<string, NodeLoad[]>();
  for (const { host, load } of nodes) {
    const group = groups.get(host);
    if (group === undefined) groups.set(host, [load]);
    else group.push(load);
  }
  return [...groups].map(([name, members]) => ({
    name,
    nodes: members,
    weight: sumLoadField(members, 'weight'),
    replicas: sumLoadField(members, 'replicas'),
    leaders: sumLoadField(members, 'leaders'),
  }));
}

function sumLoadField(loads: readonly PlacementLoad[], field: keyof PlacementLoad): number {
  return loads.reduce((total, load) => total + load[field], 0);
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

function orderLeaderFirst(chosen: { host: HostLoad; node: NodeLoad }[]): readonly NodeId[] {
  let leader = chosen[0];
  if (leader === undefined) return [];
  for (const each of chosen) if (hasFewerLeaders(each.node, leader.node)) leader = each;
  leader.node.leaders++;
  leader.host.leaders++;
  const first = leader;
  return [first.node.id, ...chosen.filter((each) => each !== first).map(({ node }) => node.id)];
}
