/**
 * Decides whether a node may publish. It must stop when the others can no longer learn of its lost messages.
 *
 * A member reports its gaps when it can be reached again, and the others report its removal. But a node
 * that is cut off cannot tell whether it is still a member. So it needs recent answers from the majority
 * of one Raft group. Only force can remove such a majority at once, so it would have told this node of its
 * removal. A node that knows of its removal needs answers from all members, each of which then notices if
 * its open stream falls silent (relay-watchdog.ts).
 */
import type { Clock } from '../../runtime/clock.js';
import { notAppliedError, type KvError } from '../../runtime/errors.js';
import { withTimeout } from '../../runtime/waits.js';

/**
 * An answer counts for this long after its batch was sent. The watchdog notices a silence at least 9 s after
 * that batch, and the gossip about it assumes that no message was published in the last 5 s.
 */
export const relayLeaseMs = 4000;
/** A publisher waits as long as other commands wait for a leader. */
const waitMsMax = 10_000;
/** A command this soon after a refusal is refused at once, so that each one of a pipeline does not wait again. */
const refusalMs = 1000;

/** What a node's topology says of that node. Without a topology, it is `unknown`. */
export type Membership = 'member' | 'removed' | 'unknown';

const refusalReasons: Readonly<Record<Membership | 'stopping', string>> = {
  member: 'it reaches a majority of neither the metadata group nor any shard',
  removed: 'it was removed from the cluster, and does not reach all members',
  unknown: 'it has not joined a cluster yet',
  stopping: 'it is shutting down',
};

export interface RelayLeaseOptions {
  /** The id of this node. */
  readonly node: number;
  readonly clock: Clock;
  /** Returns the ids of the other members of the cluster. */
  readonly listPeers: () => readonly number[];
  /** Lists the voters of each Raft group. */
  readonly listGroups: () => Iterable<readonly { readonly node: number }[]>;
  readonly getMembership: () => Membership;
}

export class RelayLease {
  private readonly options: RelayLeaseOptions;
  private readonly expiriesByNode = new Map<number, number>();
  private waiting: Promise<void> | undefined;
  private wake: (() => void) | undefined;
  private refusedAtMs = -Infinity;
  private isClosed = false;

  constructor(options: RelayLeaseOptions) {
    this.options = options;
  }

  /** Called when a node has acknowledged a batch that keeps its stream open for messages. */
  renew(node: number, sentAtMs: number): void {
    this.expiriesByNode.set(node, sentAtMs + relayLeaseMs);
    this.wakePublishers();
  }

  /** Called after each change that may grant the lease. */
  wakePublishers(): void {
    if (this.wake !== undefined && this.isHeld()) this.wake();
  }

  /** Called before a batch tells a node that it need not expect messages. */
  release(node: number): void {
    this.expiriesByNode.delete(node);
  }

  /** Resolves when this node may publish, and returns undefined if it may do so now. Rejects with KvError. */
  acquire(): Promise<void> | undefined {
    if (this.isHeld()) return undefined;
    if (this.isClosed || this.options.clock.monotonicMs() < this.refusedAtMs + refusalMs)
      return Promise.reject(this.refuse());
    return (this.waiting ??= this.waitForAnswers());
  }

  /** Ends the wait of the publishers. Called at shutdown. */
  close(): void {
    this.isClosed = true;
    this.wake?.();
  }

  /** Returns true if the answers of these other nodes show that this one is still a member. */
  isMembershipShown(hasAnswered: (node: number) => boolean): boolean {
    const { node: ownNode, listGroups, getMembership } = this.options;
    if (getMembership() !== 'member') return false;
    for (const voters of listGroups()) {
      const reached = voters.filter(({ node }) => node === ownNode || hasAnswered(node));
      if (2 * reached.length > voters.length) return true;
    }
    return false;
  }

  private async waitForAnswers(): Promise<void> {
    const woken = new Promise<void>((resolve) => (this.wake = resolve));
    await withTimeout(this.options.clock, waitMsMax, woken, () => undefined);
    this.wake = this.waiting = undefined;
    if (!this.isHeld()) throw this.refuse();
  }

  private isHeld(): boolean {
    const { clock, listPeers, getMembership } = this.options;
    const nowMs = clock.monotonicMs();
    const hasAnswered = (node: number): boolean =>
      nowMs < (this.expiriesByNode.get(node) ?? -Infinity);
    if (this.isMembershipShown(hasAnswered)) return true;
    return getMembership() === 'removed' && listPeers().every(hasAnswered);
  }

  private refuse(): KvError {
    this.refusedAtMs = this.options.clock.monotonicMs();
    const reason = refusalReasons[this.isClosed ? 'stopping' : this.options.getMembership()];
    return notAppliedError(
      'KV_UNAVAILABLE',
      `this node cannot publish, because ${reason}: use another node`,
    );
  }
}
