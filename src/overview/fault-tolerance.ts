/**
 * Computes which failures the cluster survives now, which means that every group keeps a majority of
 * its voters. A voter that does not answer, or needs a snapshot, counts as failed already.
 */
import {
  FailureDomains,
  findLabel,
  getMachine,
  getZone,
  hasZone,
  type GetDomain,
} from './failure-domains.js';
import { formatNames } from './format.js';
import { withoutReaders } from './readers.js';
import type { ClusterOverview, GroupOverview } from './overview.js';
import { isQuorum, isWorkingVoter, listVoterSets } from './voters.js';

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
    hosts: countTolerated(getMachine),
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

/**
 * Counts the failure domains that a group can lose and still have a majority. It assumes the worst
 * case, in which those with the most voters fail first.
 */
function countToleratedByGroup(
  { leader, availableNodes }: GroupOverview,
  domains: FailureDomains,
): number {
  if (leader === undefined) return 0;
  const counts = listVoterSets(leader.status).map((voters) => {
    const available = voters.filter((node) => availableNodes.includes(node));
    let spare = available.length - (Math.floor(voters.length / 2) + 1);
    let tolerated = 0;
    for (const members of domains.countMembers(available)) {
      spare -= members;
      if (spare >= 0) tolerated++;
    }
    return tolerated;
  });
  return Math.min(...counts);
}

/** Quarantined voters count towards the quorum, but a group also needs one voter that is in service. */
function isUnavailable({ leader, replicas, availableNodes }: GroupOverview): boolean {
  if (leader === undefined || availableNodes.length === 0) return true;
  return !isQuorum(leader.status, (node) => isWorkingVoter(replicas.get(node), leader.status));
}

function describeTolerance(
  { nodes, groups }: ClusterOverview,
  tolerated: ToleratedFailures,
): string {
  if (groups.some(isUnavailable)) return 'Some groups are unavailable already';
  if (tolerated.nodes === 0) return 'The loss of one node can now make a group unavailable';
  const counts = new Map([['node', tolerated.nodes]]);
  const sharesMachine = new FailureDomains(nodes, getMachine).count < nodes.length;
  if (sharesMachine || nodes.some(({ node }) => findLabel(node, 'host') !== undefined))
    counts.set('host', tolerated.hosts);
  if (tolerated.zones !== null) counts.set('zone', tolerated.zones);
  const survived = [...counts]
    .filter(([, count]) => count > 0)
    .map(([noun, count]) => (count === 1 ? `any one ${noun}` : `any ${count} ${noun}s`));
  const fatal = [...counts.keys()].filter((noun) => counts.get(noun) === 0);
  const exception = fatal.length === 0 ? '' : `, but not of a whole ${fatal.join(' or ')}`;
  return `The cluster now survives the loss of ${survived.join(' or ')}${exception}`;
}
