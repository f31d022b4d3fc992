/**
 * Computes which failures the cluster survives now, which means that every group keeps a majority of
 * its voters. A voter that does not answer, or is being rebuilt, counts as failed already.
 */
import {
  FailureDomains,
  findLabel,
  getHost,
  getZone,
  hasZone,
  type GetDomain,
} from './failure-domains.js';
import { formatNames } from './format.js';
import { withoutReaders } from './readers.js';
import type { ClusterOverview, GroupOverview } from './overview.js';

/** The numbers of nodes, of hosts or of zones that may fail at once, whichever ones they are. */
interface ToleratedFailures {
  readonly nodes: number;
  readonly hosts: number;
  /** The number of zones that may fail, or null if no node has a zone label. */
  readonly zones: number | null;
}

export interface FaultTolerance extends ToleratedFailures {
  /**
   * A sentence for operators that says which failures the cluster survives. Commands in it are
   * enclosed in backticks.
   */
  readonly text: string;
}

const noZonesHint = '; no node has a zone label (`quorate node label ID zone=NAME`)';

export function computeFaultTolerance(cluster: ClusterOverview): FaultTolerance {
  const overview = withoutReaders(cluster);
  const { nodes, groups } = overview;
  const countTolerated = (getDomain: GetDomain): number => {
    const domains = new FailureDomains(nodes, getDomain);
    return Math.min(...groups.map((group) => countToleratedByGroup(group, domains)));
  };
  const tolerated = {
    nodes: countTolerated(({ nodeId }) => `node ${nodeId}`),
    hosts: countTolerated(getHost),
    zones: nodes.some(hasZone) ? countTolerated(getZone) : null,
  };
  const hint = tolerated.zones === null ? noZonesHint : describeSilentZones(overview);
  return { ...tolerated, text: `${describeTolerance(overview, tolerated)}${hint}.` };
}

function describeSilentZones({ nodes }: ClusterOverview): string {
  const silent = new Set(nodes.flatMap(({ node }) => findLabel(node, 'zone') ?? []));
  for (const { node, reply } of nodes) if (reply) silent.delete(findLabel(node, 'zone') ?? '');
  return silent.size === 0 ? '' : `; no node answers in ${formatNames('zone', [...silent])}`;
}

/** Counts the available voters beyond a majority. The result is negative without a majority or a leader. */
function countSpareVoters({ leader, availableNodes }: GroupOverview): number {
  const majority = Math.floor((leader?.status.voters.length ?? 0) / 2) + 1;
  return availableNodes.length - majority;
}

/**
 * Counts the failure domains that a group can lose and still have a majority. It assumes the worst
 * case, in which those with the most voters fail first.
 */
function countToleratedByGroup(group: GroupOverview, domains: FailureDomains): number {
  let spare = countSpareVoters(group);
  let tolerated = 0;
  for (const voters of domains.countMembers(group.availableNodes)) {
    spare -= voters;
    if (spare >= 0) tolerated++;
  }
  return tolerated;
}

/** Quarantined voters count towards the quorum, but a group also needs one voter that is in service. */
function isUnavailable({ leader, replicas }: GroupOverview): boolean {
  const voters = leader?.status.voters ?? [];
  const running = voters.filter((node) => replicas.get(node)?.restoring === false);
  return (
    2 * running.length <= voters.length || running.every((node) => replicas.get(node)?.quarantine)
  );
}

function describeTolerance(
  { nodes, groups }: ClusterOverview,
  tolerated: ToleratedFailures,
): string {
  if (groups.some(isUnavailable)) return 'Some groups are unavailable already';
  if (tolerated.nodes === 0) return 'The loss of one node can now make a group unavailable';
  const counts = new Map([['node', tolerated.nodes]]);
  if (nodes.some(({ node }) => findLabel(node, 'host') !== undefined))
    counts.set('host', tolerated.hosts);
  if (tolerated.zones !== null) counts.set('zone', tolerated.zones);
  const survived = [...counts]
    .filter(([, count]) => count > 0)
    .map(([noun, count]) => (count === 1 ? `any one ${noun}` : `any ${count} ${noun}s`));
  const fatal = [...counts.keys()].filter((noun) => counts.get(noun) === 0);
  const exception = fatal.length === 0 ? '' : `, but not of a whole ${fatal.join(' or ')}`;
  return `The cluster now survives the loss of ${survived.join(' or ')}${exception}`;
}
