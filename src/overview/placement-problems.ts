/**
 * Finds weaknesses in the number of replicas and in their spread over zones. Each is reported once
 * for the whole cluster. A node that is down causes no such report, because it is reported
 * separately.
 */
import { findSetting, suggestAutopilot } from './autopilot.js';
import {
  FailureDomains,
  getHost,
  getZone,
  hasZone,
  isUp,
  listStayingNodes,
} from './failure-domains.js';
import { countNoun, formatNames } from './format.js';
import { nameGroups, type ClusterOverview } from './overview.js';

interface PlacementProblem {
  readonly kind: 'replication_low' | 'zone_labels_missing' | 'zones_too_few' | 'zone_majority';
  readonly text: string;
  readonly remedy: string;
}

/** The fewest replicas with which a group can survive a failure. */
const redundantReplicasMin = 3;

export function listPlacementProblems(overview: ClusterOverview): PlacementProblem[] {
  return [findLowReplication(overview), findZoneProblem(overview)].flatMap((each) => each ?? []);
}

function findLowReplication({ topology, nodes }: ClusterOverview): PlacementProblem | undefined {
  const wanted = findSetting(topology, 'replicas') ?? 0;
  const hosts = new FailureDomains(listStayingNodes(nodes), getHost).count;
  const ids = topology.shards
    .filter((each) => each.replication < wanted)
    .map((each) => each.shardId);
  if (hosts <= 1 || ids.length === 0) return undefined;
  const addHosts = `Add ${countNoun(wanted - hosts, 'host')} with \`quorate node add\`, because each replica needs its own. `;
  return {
    kind: 'replication_low',
    text: `${formatNames('shard', ids)} ${ids.length === 1 ? 'has' : 'have'} fewer than ${wanted} replicas`,
    remedy:
      (hosts < wanted ? addHosts : '') +
      suggestAutopilot(topology, 'add replicas') +
      ' If you want fewer, run `quorate cluster settings replicas N`.',
  };
}

/**
 * Checks for missing zone labels, too few zones, and groups with a majority in one zone. It returns
 * only the first problem, because each one can cause those after it.
 */
function findZoneProblem(overview: ClusterOverview): PlacementProblem | undefined {
  if (!listStayingNodes(overview.nodes).some(hasZone)) return undefined;
  return findMissingLabels(overview) ?? findTooFewZones(overview) ?? findZoneMajorities(overview);
}

function findMissingLabels({ nodes }: ClusterOverview): PlacementProblem | undefined {
  const ids = listStayingNodes(nodes).flatMap((each) => (hasZone(each) ? [] : each.node.nodeId));
  if (ids.length === 0) return undefined;
  return {
    kind: 'zone_labels_missing',
    text: `the zone label is missing on ${formatNames('node', ids)}`,
    remedy:
      `Set it with \`quorate node label ${ids[0]} zone=NAME\`. Until then, each host without it ` +
      'counts as a zone of its own, so replicas may share a real zone unnoticed.',
  };
}

/** Returns the most replicas that a group can lose and still have a majority. */
function countMinority(replicas: number): number {
  return Math.floor((replicas - 1) / 2);
}

/**
 * Returns the number of zones that a group needs to survive the loss of any one of them. For
 * example, five replicas need three zones.
 */
function countZonesNeeded(replicas: number): number {
  return Math.ceil(replicas / countMinority(replicas));
}

function findTooFewZones({ topology, nodes }: ClusterOverview): PlacementProblem | undefined {
  const zones = new FailureDomains(listStayingNodes(nodes), getZone).count;
  const replicas = topology.shards
    .map(({ replication }) => replication)
    .find((count) => count >= redundantReplicasMin && zones < countZonesNeeded(count));
  if (replicas === undefined) return undefined;
  return {
    kind: 'zones_too_few',
    text: `the cluster has only ${countNoun(zones, 'zone')} for ${replicas} replicas, so the loss of a zone can stop shards`,
    remedy:
      `Add nodes in ${countNoun(countZonesNeeded(replicas) - zones, 'more zone')} with \`quorate node add --labels zone=NAME\`. ` +
      'If you have no other zone, remove the zone label from all nodes.',
  };
}

function findZoneMajorities({
  topology,
  nodes,
  groups,
}: ClusterOverview): PlacementProblem | undefined {
  const zones = new FailureDomains(nodes, getZone);
  const zonesUp = new FailureDomains(nodes.filter(isUp), getZone).count;
  const exposed = groups.filter(({ nodes: members, replication }) => {
    if (replication < redundantReplicasMin || zonesUp < countZonesNeeded(replication)) return false;
    const [most = 0] = zones.countMembers(members);
    return most > countMinority(replication);
  });
  if (exposed.length === 0) return undefined;
  return {
    kind: 'zone_majority',
    text: `${nameGroups(exposed.map(({ id }) => id))} would lose ${exposed.length === 1 ? 'its' : 'their'} majority with a single zone`,
    remedy: suggestAutopilot(topology, 'spread the replicas over the zones'),
  };
}
