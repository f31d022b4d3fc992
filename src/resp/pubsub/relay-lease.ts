/**
 * A lease on the right to publish. It stops a partitioned node from acknowledging messages that no subscriber
 * gets: if that node is removed from the cluster, nobody ever learns that they were lost.
 *
 * A member holds the lease while a quorum of any one Raft group has recently acknowledged its relay RPCs.
 * Those nodes would have told it of its removal. A node that knows of its removal needs acknowledgements from
 * all members, which disconnect their subscribers if its heartbeats then stop (relay-watchdog.ts).
 */
import type { Clock } from '../../runtime/clock.js';
import { notAppliedError, type KvError } from '../../runtime/errors.js';
import { withTimeout } from '../../runtime/waits.js';

/**
 * An acknowledgement counts for this long after its RPC was sent. Peers suspect a crash 9 s after that RPC at
 * the earliest, and assume that the sender has published nothing in the last 5 s.
 */
export const relayLeaseMs = 4000;
/** A publisher waits as long as other commands wait for a leader. */
const waitMsMax = 10_000;
/** For this long after a refusal, PUBLISH fails without waiting. Otherwise each command of a pipeline would wait 10 s. */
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

  /** Records that a peer has acknowledged a relay RPC, and now expects heartbeats from this node. */
  renew(node: number, sentAtMs: number): void {
    this.expiriesByNode.set(node, sentAtMs + relayLeaseMs);
    this.wakePublishers();
  }

  /** Resumes the commands that wait in `acquire`, if the lease is held now. */
  wakePublishers(): void {
    if (this.wake !== undefined && this.isHeld()) this.wake();
  }

  /** Discards a peer's acknowledgement, before this node tells that peer that it has stopped publishing. */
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

  /** Returns true if this node is a member, and a quorum of at least one Raft group has answered it. */
  reachesQuorum(hasAnswered: (node: number) => boolean): boolean {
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
    if (this.reachesQuorum(hasAnswered)) return true;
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
