/**
 * Maps a group's replicas to their nodes, using the membership and the senders of received
 * messages.
 */
import type { NodeId, RawNode, ReplicaId } from '../../raft/index.js';

export class ReplicaNodes {
  private readonly node: RawNode;
  private readonly nodeByReplica = new Map<ReplicaId, NodeId>();
  private membershipIndex = -1;

  constructor(node: RawNode) {
    this.node = node;
    this.syncWithMembership();
  }

  findNode(replica: ReplicaId): NodeId | undefined {
    return this.nodeByReplica.get(replica);
  }

  /** Records that a message from `replica` arrived from `node`. */
  recordReplicaNode(replica: ReplicaId, node: NodeId): void {
    if (this.nodeByReplica.get(replica) !== node) this.nodeByReplica.set(replica, node);
  }

  /** Returns the nodes of all members. */
  nodes(): readonly NodeId[] {
    return this.node.membership.membership.members.map(({ node }) => node);
  }

  /** Returns the nodes of all members except learners. */
  voters(): readonly NodeId[] {
    const { members, learners } = this.node.membership.membership;
    return members.filter(({ id }) => !learners.includes(id)).map(({ node }) => node);
  }

  /** Updates the map from the current membership. Does nothing if the membership is unchanged. */
  syncWithMembership(): void {
    const { index, membership } = this.node.membership;
    if (index === this.membershipIndex) return;
    this.membershipIndex = index;
    for (const { id, node } of membership.members) this.nodeByReplica.set(id, node);
  }
}
