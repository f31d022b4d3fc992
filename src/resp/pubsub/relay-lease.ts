/**
 * Decides whether a node may publish. It must stop when the others can no longer learn of its lost messages.
 *
 * A member reports its gaps when it can be reached again, and the others report its removal. But a node
 * that is cut off cannot tell whether it is still a member. So it needs recent answers from the majority
 * of any one Raft group, which would have told it of its removal. A node that knows of its removal needs
 * them from all members, each of which then notices if its open stream falls silent (relay-watchdog.ts).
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

export interface RelayLeaseOptions {
  /** The id of this node. */
  readonly node: number;
  readonly clock: Clock;
  /** Returns the ids of the other members of the cluster. */
  readonly listPeers: () => readonly number[];
  /** Lists the voters of each Raft group. */
  readonly listGroups: () => Iterable<readonly { readonly node: number }[]>;
  /** Returns true if this node knows that it was removed from the cluster. */
  readonly isRemoved: () => boolean;
}

export class RelayLease {
  private readonly options: RelayLeaseOptions;
  private readonly expiriesByNode = new Map<number, number>();
  private waiting: Promise<void> | undefined;
  private wake: (() => void) | undefined;
  private refusedAtMs = -Infinity;

  constructor(options: RelayLeaseOptions) {
    this.options = options;
  }

  /** Called when a node has acknowledged a batch that keeps its stream open for messages. */
  renew(node: number, sentAtMs: number): void {
    this.expiriesByNode.set(node, sentAtMs + relayLeaseMs);
    if (this.wake !== undefined && this.isHeld()) this.wake();
  }

  /** Called before a batch tells a node that it need not expect messages. */
  release(node: number): void {
    this.expiriesByNode.delete(node);
  }

  /** Resolves when this node may publish, and returns undefined if it may do so now. Rejects with KvError. */
  acquire(): Promise<void> | undefined {
    if (this.isHeld()) return undefined;
    if (this.options.clock.monotonicMs() < this.refusedAtMs + refusalMs)
      return Promise.reject(this.refuse());
    return (this.waiting ??= this.waitForAnswers());
  }

  /** Ends the wait of the publishers. Called at shutdown. */
  close(): void {
    this.wake?.();
  }

  /** Returns true if the answers of these other nodes show that this one is still a member. */
  isMembershipShown(hasAnswered: (node: number) => boolean): boolean {
    const { node: ownNode, listPeers, listGroups, isRemoved } = this.options;
    if (isRemoved()) return false;
    for (const voters of listGroups()) {
      const reached = voters.filter(({ node }) => node === ownNode || hasAnswered(node));
      if (2 * reached.length > voters.length) return true;
    }
    return listPeers().length === 0;
  }

  private async waitForAnswers(): Promise<void> {
    const woken = new Promise<void>((resolve) => (this.wake = resolve));
    await withTimeout(this.options.clock, waitMsMax, woken, () => undefined);
    this.wake = this.waiting = undefined;
    if (!this.isHeld()) throw this.refuse();
  }

  private isHeld(): boolean {
    const { clock, listPeers } = this.options;
    const nowMs = clock.monotonicMs();
    const hasAnswered = (node: number): boolean =>
      nowMs < (this.expiriesByNode.get(node) ?? -Infinity);
    return this.isMembershipShown(hasAnswered) || listPeers().every(hasAnswered);
  }

  private refuse(): KvError {
    this.refusedAtMs = this.options.clock.monotonicMs();
    const reason = this.options.isRemoved()
      ? 'it was removed from the cluster, and does not reach all members'
      : 'it reaches no majority of the metadata group or of any shard';
    return notAppliedError(
      'KV_UNAVAILABLE',
      `this node cannot publish, because ${reason}: use another node`,
    );
  }
}
