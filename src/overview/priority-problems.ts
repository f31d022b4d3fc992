/** Finds the groups whose leaders are not where the nodes' priorities want them. */
import { defaultPriority } from '../config/labels.js';
import { formatNames } from './format.js';
import { nameGroups, type ClusterOverview, type GroupOverview } from './overview.js';

interface PriorityProblem {
  readonly kind: 'leader_misplaced' | 'priorities_zero';
  readonly text: string;
  readonly remedy: string;
}

export function listPriorityProblems(overview: ClusterOverview): PriorityProblem[] {
  return [findMisplacedLeaders(overview), findZeroPriorities(overview)].flatMap(
    (each) => each ?? [],
  );
}

/** A replica is not expected to lead if it is quarantined, or if its node is down, draining or full. */
function findMisplacedLeaders({ nodes, groups }: ClusterOverview): PriorityProblem | undefined {
  const priorities = new Map(
    nodes
      .filter(({ node, reply }) => node.state === 'up' && reply?.diskFull === false)
      .map(({ node }) => [node.nodeId, node.priority ?? defaultPriority]),
  );
  const listBetterNodes = ({
    leader,
    availableNodes,
    replicas,
  }: GroupOverview): readonly number[] => {
    const current = (leader && priorities.get(leader.node)) ?? Infinity;
    return availableNodes.filter(
      (node) => (priorities.get(node) ?? 0) > current && !replicas.get(node)?.quarantine,
    );
  };
  const misplaced = groups.filter((group) => listBetterNodes(group).length > 0);
  if (misplaced.length === 0) return undefined;
  const better = [...new Set(misplaced.flatMap(listBetterNodes))].sort((a, b) => a - b);
  return {
    kind: 'leader_misplaced',
    text: `by priority, ${formatNames('node', better)} should take over ${nameGroups(misplaced.map(({ id }) => id))}`,
    remedy:
      'A node takes over once it has caught up, and waits up to 10 minutes if it has failed repeatedly. ' +
      'If this lasts, check its log and its network, or lower its priority with `quorate node priority ID N`.',
  };
}

function findZeroPriorities({ nodes, groups }: ClusterOverview): PriorityProblem | undefined {
  const zero = new Set(nodes.flatMap(({ node }) => (node.priority === 0 ? [node.nodeId] : [])));
  const ids = groups
    .filter((group) => group.nodes.length > 0 && group.nodes.every((node) => zero.has(node)))
    .map(({ id }) => id);
  if (ids.length === 0) return undefined;
  return {
    kind: 'priorities_zero',
    text: `all nodes of ${nameGroups(ids)} have priority 0, so one of them must lead anyway`,
    remedy:
      'Raise the priority of one with `quorate node priority ID N`, or move a replica to another node.',
  };
}
