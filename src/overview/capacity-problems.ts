/** Warns about disks that are filling up, or that will fill up long before the others. */
import { getDiskWatermarks } from '../config/autopilot.js';
import { findSetting, suggestAutopilot } from './autopilot.js';
import {
  FailureDomains,
  findLabel,
  getHost,
  getZone,
  hasZone,
  isUp,
  listStayingNodes,
} from './failure-domains.js';
import { formatBytes, formatNames } from './format.js';
import { metadataGroupId, type ClusterOverview, type NodeStatus } from './overview.js';
import { estimateCopyBytes, findDiskUsage } from './sizes.js';

interface CapacityProblem {
  readonly kind: 'disk_filling' | 'zone_capacity_low';
  readonly text: string;
  readonly remedy: string;
}

/**
 * The smallest zone is reported if its capacity is below this fraction of the next larger zone's.
 * With equal disks, one against two is reported, but two against three is not.
 */
const zoneCapacityShareMin = 0.6;

/**
 * Reports disks that are filling up, or else a zone with too little capacity. It never reports
 * both, because the small zone is often why the disks fill up.
 */
export function listCapacityProblems(overview: ClusterOverview): CapacityProblem[] {
  const percentMax = findSetting(overview.topology, 'diskPercentMax') ?? 100;
  if (percentMax === 100) return [];
  const problem = findFillingDisks(overview, percentMax) ?? findSmallZone(overview);
  return problem === undefined ? [] : [problem];
}

function findFillingDisks(
  overview: ClusterOverview,
  percentMax: number,
): CapacityProblem | undefined {
  const { low, high } = getDiskWatermarks(percentMax);
  // A node below its disk reserve has the more severe problem `disk_full` instead.
  const filling = listStayingNodes(overview.nodes).filter(
    ({ reply }) => reply?.diskFull === false && (findDiskUsage(reply) ?? 0) > high,
  );
  if (filling.length === 0) return undefined;
  const kind = 'disk_filling';
  const text = `disk usage is above ${percentMax} % on ${nameNodes(filling)}`;
  const holders = new Set(overview.topology.shards.flatMap(({ nodes }) => nodes));
  const holding = filling.filter(({ node }) => holders.has(node.nodeId));
  if (holding.length === 0)
    return {
      kind,
      text,
      remedy: 'No shard is stored there. Delete other files, or enlarge the disks.',
    };
  const relievable = findRelievableNodes(overview, holding, low);
  const stuck = holding.filter(({ node }) => !relievable.has(node.nodeId));
  if (stuck.length === 0)
    return {
      kind,
      text,
      remedy: suggestAutopilot(overview.topology, 'move replicas to emptier disks'),
    };
  const source = stuck.length === filling.length ? 'there' : nameNodes(stuck);
  const zones = new Set(stuck.flatMap(({ node }) => findLabel(node, 'zone') ?? []));
  const where = zones.size === 0 ? '' : ` in ${formatNames('zone', [...zones])}`;
  return {
    kind,
    text: `${text}, and no node can take replicas from ${source}`,
    remedy: `Add nodes${where} with \`quorate node add\`, enlarge the disks, or delete data.`,
  };
}

function nameNodes(nodes: readonly NodeStatus[]): string {
  return formatNames(
    'node',
    nodes.map(({ node }) => node.nodeId),
  );
}

/**
 * Returns the ids of the nodes in `sources` that could move a replica to a node with enough disk
 * space. As in the autopilot's moves, the shard must keep its number of hosts and zones.
 */
function findRelievableNodes(
  { nodes, groups }: ClusterOverview,
  sources: readonly NodeStatus[],
  usageMax: number,
): ReadonlySet<number> {
  const divisions = [getHost, getZone].map((getDomain) => new FailureDomains(nodes, getDomain));
  const keepsSpread = (before: readonly number[], after: readonly number[]): boolean =>
    divisions.every((each) => each.countMembers(after).length >= each.countMembers(before).length);
  const sourceIds = new Set(sources.map(({ node }) => node.nodeId));
  const relievable = new Set<number>();
  for (const shard of groups.filter(({ id }) => id !== metadataGroupId))
    for (const source of shard.nodes.filter((id) => sourceIds.has(id) && !relievable.has(id))) {
      const others = shard.nodes.filter((id) => id !== source);
      const bytes = estimateCopyBytes([...shard.replicas.values()]);
      const canTake = (target: NodeStatus): boolean =>
        hasRoom(target, bytes, usageMax) &&
        keepsSpread(shard.nodes, [...others, target.node.nodeId]);
      if (nodes.some(canTake)) relievable.add(source);
    }
  return relievable;
}

function hasRoom(target: NodeStatus, bytes: number, usageMax: number): boolean {
  const { diskFreeBytes = 0, diskReserveBytes = 0 } = target.reply ?? {};
  const usage = findDiskUsage(target.reply, bytes) ?? 1;
  return isUp(target) && usage <= usageMax && diskFreeBytes - bytes >= 2 * diskReserveBytes;
}

/**
 * Reports a zone with much less disk capacity than the others, if there are as many zones as
 * replicas. Each zone then holds all data, so the smallest one limits the cluster.
 */
function findSmallZone({ topology, nodes }: ClusterOverview): CapacityProblem | undefined {
  const staying = listStayingNodes(nodes);
  if (!staying.every((each) => hasZone(each) && each.reply?.diskSizeBytes && !each.reply.diskFull))
    return undefined;
  const capacities = new Map<string, number>();
  // The instances of a host normally share one disk, so only one of them counts.
  for (const { node, reply } of new Map(
    staying.map((each) => [getHost(each.node), each]),
  ).values()) {
    const zone = getZone(node);
    capacities.set(zone, (capacities.get(zone) ?? 0) + (reply?.diskSizeBytes ?? 0));
  }
  if (topology.shards.some(({ replication }) => replication !== capacities.size)) return undefined;
  const [smallest, next] = Array.from(capacities, ([zone, bytes]) => ({ zone, bytes })).sort(
    (a, b) => a.bytes - b.bytes,
  );
  if (!smallest || !next || smallest.bytes >= zoneCapacityShareMin * next.bytes) return undefined;
  return {
    kind: 'zone_capacity_low',
    text: `${smallest.zone} has ${formatBytes(smallest.bytes)} of disk capacity, and every other zone at least ${formatBytes(next.bytes)}`,
    remedy: `Each zone holds all data, so ${smallest.zone} fills up first. Add nodes there, or enlarge its disks.`,
  };
}
