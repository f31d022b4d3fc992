/**
 * Followers that a leader rebuilds from a snapshot. Such a follower needs every entry after the snapshot's index, so the
 * leader keeps its log from there until the follower has caught up (R47). Otherwise a snapshot that takes longer than the
 * kept log lasts would be followed by another one, forever.
 *
 * The leader gives up when the follower makes no progress, or when the disk is nearly full.
 */
import type { GroupId, LogIndex, NodeId, RawNode, ReplicaId } from '../../raft/index.js';
import type { Clock } from '../observe/clock.js';
import type { Log } from '../observe/log.js';

/** Twice the time after which the transport ends a snapshot that makes no progress. */
export const noProgressMsMax = 60_000;

export type CatchUpPhase =
  | { readonly kind: 'snapshot'; readonly sentBytes: number }
  | { readonly kind: 'log'; readonly entriesBehind: number }
  | { readonly kind: 'givenUp'; readonly reason: string };

/** One follower, for `cluster status`. */
export interface CatchUpStatus {
  readonly node: NodeId;
  readonly phase: CatchUpPhase;
}

/** How the sender of a snapshot reports on it. */
export interface SnapshotProgress {
  onSent(bytes: number): void;
  onEnded(verdict: { readonly ok: boolean; readonly reason: string }): void;
}

interface CatchUp {
  readonly node: NodeId;
  /** The follower needs the entries after this index. */
  index: LogIndex;
  phase: CatchUpPhase;
  progressMs: number;
}

interface LeadingGroup {
  readonly id: GroupId;
  readonly node: RawNode;
  readonly dependencies: {
    readonly clock: Clock;
    readonly logLine: Log;
    readonly isNearDiskReserve: () => boolean;
  };
}

export class CatchUpTracker {
  private readonly followers = new Map<ReplicaId, CatchUp>();
  private readonly group: LeadingGroup;

  constructor(group: LeadingGroup) {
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

  /** Called in the turn in which the view of a snapshot at `index` is taken. */
  begin(to: ReplicaId, node: NodeId, index: LogIndex): SnapshotProgress {
    const { clock } = this.group.dependencies;
    const catchUp: CatchUp = {
      node,
      index,
      phase: { kind: 'snapshot', sentBytes: 0 },
      progressMs: clock.monotonicMs(),
    };
    this.followers.set(to, catchUp);
    return {
      onSent: (bytes) => {
        if (catchUp.phase.kind !== 'snapshot') return;
        catchUp.phase = { kind: 'snapshot', sentBytes: catchUp.phase.sentBytes + bytes };
        catchUp.progressMs = clock.monotonicMs();
      },
      onEnded: ({ ok, reason }) => {
        if (catchUp.phase.kind !== 'snapshot') return;
        catchUp.phase = ok
          ? { kind: 'log', entriesBehind: this.group.node.lastIndex - catchUp.index }
          : { kind: 'givenUp', reason: `its snapshot failed (${reason})` };
        catchUp.progressMs = clock.monotonicMs();
      },
    };
  }

  /**
   * Called with each tick. A follower has caught up when its log reaches `recentIndex`, which must lie well within the
   * log that is always kept, so that it does not fall out again at once.
   */
  updateProgress(recentIndex: LogIndex): void {
    const { progress, lastIndex } = this.group.node.status();
    const nowMs = this.group.dependencies.clock.monotonicMs();
    for (const [replica, catchUp] of this.followers) {
      // Only a leader has progress, and only of members.
      const peer = progress.find(({ id }) => id === replica);
      const isDone =
        peer === undefined || (peer.state === 'replicate' && peer.match >= recentIndex);
      // A snapshot travels on through an election, which this replica may win again.
      if (isDone && catchUp.phase.kind !== 'snapshot') {
        this.followers.delete(replica);
        continue;
      }
      if (peer !== undefined && catchUp.phase.kind === 'log') {
        if (peer.match > catchUp.index) [catchUp.index, catchUp.progressMs] = [peer.match, nowMs];
        catchUp.phase = { kind: 'log', entriesBehind: lastIndex - catchUp.index };
      }
      if (catchUp.phase.kind !== 'givenUp') this.giveUpIfDue(catchUp, nowMs);
    }
  }

  private giveUpIfDue(catchUp: CatchUp, nowMs: number): void {
    const { id, dependencies } = this.group;
    const isStuck = nowMs - catchUp.progressMs > noProgressMsMax;
    if (!isStuck && !dependencies.isNearDiskReserve()) return;
    const reason = isStuck
      ? `it made no progress for ${noProgressMsMax / 1000} s: check that node and its network`
      : "the leader's disk is nearly full: free space there";
    catchUp.phase = { kind: 'givenUp', reason };
    dependencies.logLine(
      'warn',
      { group: id, peer: catchUp.node, reason },
      'stopped keeping the log for a follower',
    );
  }
}
