/**
 * Knows the newest committed membership of every group, from all its replicas at once.
 *
 * Invariant: each voter of that membership still has its replica, on a node that the cluster does not
 * call empty. A group survives many violations by luck, so this check finds a fault in more runs than the
 * checks of writes and leaders do.
 */
import { isVoter, type GroupId, type Member, type NodeId } from '../../../raft/index.js';
import { Driver } from '../../../src/group/driver.js';
import { findRunningDrain } from '../../../src/meta/commands/operations.js';
import { findNode, type Topology } from '../../../src/meta/topology/topology.js';
import { listGroups } from '../node/repairs.js';
import type { SimNode } from '../node/sim-node.js';

export class CommittedVoters {
  /** The voters of each group, and the log index of their membership. */
  private readonly groups = new Map<GroupId, { index: number; voters: readonly Member[] }>();

  /** Records the committed memberships that the replicas of this node know. */
  observe(node: SimNode): void {
    for (const group of listGroups(node)) {
      if (!(group instanceof Driver)) continue;
      const { index, membership } = group.membership;
      const isNewer = index > (this.groups.get(group.id)?.index ?? -1);
      if (!isNewer || index > group.node.commitIndex || membership.members.length === 0) continue;
      const voters = membership.members.filter(({ id }) => isVoter(membership, id));
      this.groups.set(group.id, { index, voters });
    }
  }

  hasVoterOn(node: NodeId): boolean {
    return [...this.groups.values()].some(({ voters }) => voters.some((v) => v.node === node));
  }

  /** Throws if the invariant does not hold. */
  check(nodes: readonly SimNode[], topology: Topology): void {
    for (const [group, { voters }] of this.groups) {
      if (topology.removedShards.includes(group)) continue;
      for (const voter of voters) {
        const loss = describeLoss(group, voter, nodes, topology);
        if (loss !== undefined)
          throw new Error(
            `replica ${voter.id} on node ${voter.node} is a voter of group ${group}, but ${loss}`,
          );
      }
    }
  }
}

function describeLoss(
  group: GroupId,
  { id, node }: Member,
  nodes: readonly SimNode[],
  topology: Topology,
): string | undefined {
  const state = findNode(topology, node)?.state;
  if (state === 'removed') return 'its node is removed';
  if (state === 'draining' && findRunningDrain(topology, node) === undefined)
    return 'the drain of its node has ended';
  const host = nodes.find((each) => each.id === node)?.port?.components.infrastructure.host;
  return id <= (host?.removedFloor(group) ?? 0) ? 'has deleted itself' : undefined;
}
