/**
 * Log retention for followers that are being rebuilt from a snapshot.
 *
 * Invariant: the leader keeps every entry after the snapshot's index until the follower has caught
 * up. For example, while a snapshot at index 500 is being sent, entry 501 is not compacted.
 * Otherwise a slow transfer would outlast the retained log, and the follower would need one
 * snapshot after another.
 *
 * The leader gives up when the follower makes no progress, or when the disk is nearly full. For a
 * read replica, the retained log also has a size limit.
 */
import {
  isReader,
  type GroupId,
  type LogIndex,
  type NodeId,
  type RawNode,
  type ReplicaId,
} from '../../raft/index.js';
import type { Clock } from '../runtime/clock.js';
import type { Log } from '../observe/log.js';

/**
 * The leader stops retaining the log for a follower that makes no progress for this long. The value
 * is twice the timeout after which the transport aborts a stalled snapshot.
 */
export const catchUpStallTimeoutMs = 60_000;

/** A leader retains at least this multiple of `logKeptBytes` for a read replica that gets a snapshot. */
export const readerRetentionFactor = 8;

/** Whether a follower is receiving its snapshot, replaying the log after it, or was given up on. */
export type CatchUpPhase =
  | { readonly kind: 'snapshot'; readonly sentBytes: number }
  | { readonly kind: 'log'; readonly entriesBehind: number }
  | { readonly kind: 'givenUp'; readonly reason: string };

/** The catch-up progress of one follower, as shown by `cluster status`. */
export interface CatchUpStatus {
  readonly node: NodeId;
  readonly phase: CatchUpPhase;
}

/** Callbacks through which the sender of a snapshot reports its progress. */
export interface SnapshotProgress {
  onBytesSent(bytes: number): void;
  onTransferEnded(verdict: { readonly ok: boolean; readonly reason: string }): void;
}

/** The state of one follower that is being rebuilt from a snapshot. */
interface CatchUp {
  readonly node: NodeId;
  /** The follower needs the entries after this index. */
  index: LogIndex;
  phase: CatchUpPhase;
  /** The size of the snapshot, as far as it has been sent. */
  sentBytes: number;
  /** The monotonic time of the follower's last progress. */
  progressMs: number;
}

interface CatchUpGroupContext {
  readonly id: GroupId;
  readonly node: RawNode;
  readonly dependencies: {
    readonly clock: Clock;
    readonly logLine: Log;
    readonly limits: { readonly logKeptBytes: number };
    readonly isNearDiskReserve: () => boolean;
  };
}

/**
 * Tracks the followers that are being rebuilt from a snapshot, to retain the log that they need.
 */
export class CatchUpTracker {
  private readonly followers = new Map<ReplicaId, CatchUp>();
  private readonly group: CatchUpGroupContext;

  constructor(group: CatchUpGroupContext) {
    this.group = group;
  }

  get isEmpty(): boolean {
    return this.followers.size === 0;
  }

  /** The log may be compacted up to this index, and no further. */
  get compactionLimit(): LogIndex {
    let limit = Number.POSITIVE_INFINITY;
    for (const { index, phase } of this.followers.values())
      if (phase.kind !== 'givenUp') limit = Math.min(limit, index);
    return limit;
  }

  status(): readonly CatchUpStatus[] {
    return Array.from(this.followers.values(), ({ node, phase }) => ({ node, phase }));
  }

  /**
   * Starts tracking a follower. Must be called in the event-loop tick that opens the engine
   * snapshot at `index`.
   */
  begin(to: ReplicaId, node: NodeId, index: LogIndex): SnapshotProgress {
    const { clock } = this.group.dependencies;
    const catchUp: CatchUp = {
      node,
      index,
      phase: { kind: 'snapshot', sentBytes: 0 },
      sentBytes: 0,
      progressMs: clock.monotonicMs(),
    };
    this.followers.set(to, catchUp);
    return {
      onBytesSent: (bytes) => {
        if (catchUp.phase.kind !== 'snapshot') return;
        catchUp.sentBytes += bytes;
        catchUp.phase = { kind: 'snapshot', sentBytes: catchUp.sentBytes };
        catchUp.progressMs = clock.monotonicMs();
      },
      onTransferEnded: ({ ok, reason }) => {
        if (catchUp.phase.kind !== 'snapshot') return;
        catchUp.phase = ok
          ? { kind: 'log', entriesBehind: this.group.node.lastIndex - catchUp.index }
          : { kind: 'givenUp', reason: `its snapshot failed (${reason})` };
        catchUp.progressMs = clock.monotonicMs();
      },
    };
  }

  /**
   * Updates each follower's phase; called on every Raft tick. A follower has caught up when its log
   * reaches `recentIndex`. That index must lie well within the retained log, or the follower would
   * soon need another snapshot.
   */
  updateProgress(recentIndex: LogIndex): void {
    const { progress, lastIndex } = this.group.node.status();
    const nowMs = this.group.dependencies.clock.monotonicMs();
    for (const [replica, catchUp] of this.followers) {
      // `peer` is undefined if this replica no longer leads, or if the follower has left the group.
      const peer = progress.find(({ id }) => id === replica);
      const isDone =
        peer === undefined || (peer.state === 'replicate' && peer.match >= recentIndex);
      // Keep tracking a snapshot that is still being sent: the transfer continues during an
      // election, and this replica may become leader again.
      if (isDone && catchUp.phase.kind !== 'snapshot') {
        this.followers.delete(replica);
        continue;
      }
      if (peer !== undefined && catchUp.phase.kind === 'log') {
        if (peer.match > catchUp.index) [catchUp.index, catchUp.progressMs] = [peer.match, nowMs];
        catchUp.phase = { kind: 'log', entriesBehind: lastIndex - catchUp.index };
      }
      if (catchUp.phase.kind !== 'givenUp') this.abandonIfStalledOrDiskFull(catchUp, nowMs);
    }
  }

  /**
   * Gives up on each read replica that lacks more log than its snapshot has bytes. Such a replica
   * receives data more slowly than the shard is written, so it would hold the log forever.
   */
  abandonSlowReaders(countBytesAfter: (index: LogIndex) => number): void {
    const { node, dependencies } = this.group;
    const bytesMin = readerRetentionFactor * dependencies.limits.logKeptBytes;
    for (const [replica, catchUp] of this.followers) {
      if (catchUp.phase.kind === 'givenUp' || !isReader(node.membership.membership, replica))
        continue;
      if (countBytesAfter(catchUp.index) > Math.max(bytesMin, catchUp.sentBytes))
        this.abandon(
          catchUp,
          'that read replica is slower than the writes: check its disk and network',
        );
    }
  }

  private abandonIfStalledOrDiskFull(catchUp: CatchUp, nowMs: number): void {
    const { dependencies } = this.group;
    const isStuck = nowMs - catchUp.progressMs > catchUpStallTimeoutMs;
    if (!isStuck && !dependencies.isNearDiskReserve()) return;
    const reason = isStuck
      ? `it made no progress for ${catchUpStallTimeoutMs / 1000} s: check that node and its network`
      : "the leader's disk is nearly full: free space there";
    this.abandon(catchUp, reason);
  }

  private abandon(catchUp: CatchUp, reason: string): void {
    const { id, dependencies } = this.group;
    catchUp.phase = { kind: 'givenUp', reason };
    dependencies.logLine(
      'warn',
      { group: id, peer: catchUp.node, reason },
      'stopped keeping the log for a follower',
    );
  }
}
