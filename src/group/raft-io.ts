/**
 * Sends the messages of one replica, and writes and reads its Raft log.
 *
 * Invariant: a message that promises durability is sent only after the Raft log is synced. For
 * example, a leader sends new entries in parallel with its own disk write (thesis §10.2.1), but a
 * follower acknowledges them only after its sync.
 */
import {
  EntryKind,
  type EntryId,
  type Fetch,
  type Message,
  type NodeId,
  type Ready,
  type ReplicaId,
} from '../../raft/index.js';
import type { GroupContext } from './group-context.js';

type RaftIoContext = Pick<
  GroupContext<unknown>,
  | 'id'
  | 'replica'
  | 'node'
  | 'term'
  | 'closed'
  | 'dependencies'
  | 'replicaNodes'
  | 'runInBackground'
  | 'reportFatal'
>;

export class RaftIo {
  private readonly group: RaftIoContext;

  constructor(group: RaftIoContext) {
    this.group = group;
  }

  /** Returns false for a message from node `from` that must be dropped, because a disk is nearly full. */
  accepts(from: NodeId, message: Message, generation: number): boolean {
    // A reply would make the leader read more entries for the learner, or promote it.
    const isReply = message.type === 'appendReply' || message.type === 'heartbeatReply';
    const isCurrent = message.term === this.group.term && generation === this.group.node.generation;
    if (isReply && isCurrent && this.isPausedLearner(message.from, from)) return false;
    return !(message.type === 'append' && message.entries.length > 0 && this.isLogFull);
  }

  send(message: Message): void {
    const node = this.group.replicaNodes.findNode(message.to);
    if (node === undefined) return;
    if (message.type === 'append' && this.isPausedLearner(message.to, node)) return;
    const { generation } = this.group.node;
    this.group.dependencies.transport.send(node, { group: this.group.id, generation, message });
  }

  /** Returns true if the `Ready` has anything to write. */
  persist({ hardState, entries, logReset: reset, messagesAfterPersist }: Ready): boolean {
    if (hardState === undefined && entries.length === 0 && reset === undefined) return false;
    if (reset !== undefined || entries.some((entry) => entry.kind === EntryKind.membership)) {
      this.group.replicaNodes.syncWithMembership();
    }
    const lastEntry = entries[entries.length - 1];
    const last: EntryId | undefined = lastEntry ?? reset;
    this.group.dependencies.log.append({ group: this.group.id, hardState, entries, reset }, () => {
      this.onDurable(messagesAfterPersist, last);
    });
    return true;
  }

  private onDurable(messages: readonly Message[], last: EntryId | undefined): void {
    if (this.group.closed) return;
    try {
      for (const message of messages) {
        // A candidate counts its own vote only once that vote is durable.
        if (message.to === this.group.replica)
          this.group.node.step(message, this.group.node.generation);
        else this.send(message);
      }
      this.group.node.persisted(
        last === undefined ? undefined : { term: last.term, index: last.index },
      );
      this.group.dependencies.wake();
    } catch (error) {
      this.group.reportFatal(error);
    }
  }

  fetchLogEntries(fetch: Fetch): void {
    const { log, memory } = this.group.dependencies;
    const { from, last, bytesMax } = fetch;
    this.group.runInBackground(
      memory.runRead(async () => {
        const entries = await log.read({ group: this.group.id, from, last, bytesMax });
        // The role or the log may have changed during the read; the core validates the result.
        if (!this.group.closed) this.group.node.entriesFetched(fetch, entries);
        this.group.dependencies.wake();
      }),
    );
  }

  /** A replica that applies nothing cannot compact its log, which must not use the disk's reserve. */
  private get isLogFull(): boolean {
    const { dependencies, id } = this.group;
    return this.group.node.isApplyHalted && dependencies.refusesBulkData(dependencies.ownNode, id);
  }

  /**
   * Returns true for a learner whose node reports a nearly full disk. It gets only heartbeats.
   * The learner cannot drop the entries itself, because only the leader knows whether it has
   * been promoted, and is needed for a quorum.
   */
  private isPausedLearner(replica: ReplicaId, node: NodeId): boolean {
    return (
      this.group.node.membership.membership.learners.includes(replica) &&
      this.group.dependencies.refusesBulkData(node, this.group.id)
    );
  }
}
