/** Which node hosts a replica of a group: from the membership, and from whom messages came. */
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

  /** A message of the replica came from this node. */
  learn(replica: ReplicaId, node: NodeId): void {
    if (this.nodeByReplica.get(replica) !== node) this.nodeByReplica.set(replica, node);
  }

  /** Nodes of all members. */
  nodes(): readonly NodeId[] {
    return this.node.membership.membership.members.map(({ node }) => node);
  }

  /** Nodes of all members but the learners. */
  voters(): readonly NodeId[] {
    const { members, learners } = this.node.membership.membership;
    return members.filter(({ id }) => !learners.includes(id)).map(({ node }) => node);
  }

  /** Looks at the membership in force; cheap when it is the one of the last time. */
  syncWithMembership(): void {
    const { index, membership } = this.node.membership;
    if (index === this.membershipIndex) return;
    this.membershipIndex = index;
    for (const { id, node } of membership.members) this.nodeByReplica.set(id, node);
  }
}
