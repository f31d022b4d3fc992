/**
 * Measures how far the learners of a read replica are behind their leaders.
 *
 * A follower cannot see its lag in its own log, because the commit index arrives as late as the
 * entries do. So each learner sends a ReadIndex request as a *probe*. When the probe completes, the
 * learner has applied everything that was committed before it was sent. For example, if the last
 * completed probe was sent 3 s ago, the learner is at most 3 s behind.
 *
 * Probes would keep an idle group from becoming quiescent. A learner that has caught up therefore
 * sends none while it is connected to its leader and receives no entries.
 */
import type { GroupId, LogIndex, NodeId } from '../../raft/index.js';
import type { Group } from '../group/group.js';
import type { Clock } from '../runtime/clock.js';

/** A learner is too far behind if it may lack writes that are older than this. */
export const readerLagMsMax = 10_000;

type Learner = Pick<Group<unknown>, 'id' | 'leaderNode' | 'isRestoring' | 'readIndex'> & {
  status(): { readonly lastIndex: LogIndex };
};

interface LearnerState {
  readonly learner: Learner;
  /**
   * The monotonic time at which the learner was last known to be up to date. Initially, it is the time
   * at which the learner was opened.
   */
  currentAtMs: number;
  /** True if a probe has completed since the learner was opened, or began to install a snapshot. */
  hasCaughtUp: boolean;
  /** The read index of the latest probe. It is undefined unless that probe has succeeded. */
  confirmedIndex: LogIndex | undefined;
  isProbing: boolean;
}

export interface ReaderConnections {
  /** Returns true if new entries of a leader on that node would arrive here. */
  readonly canReceiveFrom: (leader: NodeId) => boolean;
  /** Returns true if this node is connected to a majority of the shard's voters. */
  readonly reachesMajority: (shard: GroupId) => boolean;
}

export class ReaderLag {
  private readonly states = new Map<GroupId, LearnerState>();
  private readonly clock: Clock;
  private readonly connections: ReaderConnections;

  constructor(clock: Clock, connections: ReaderConnections) {
    this.clock = clock;
    this.connections = connections;
  }

  /** Updates the lag of a learner. The node calls this about once a second for each of them. */
  measure(learner: Learner): void {
    const nowMs = this.clock.monotonicMs();
    const state = this.states.get(learner.id) ?? {
      learner,
      currentAtMs: nowMs,
      hasCaughtUp: false,
      confirmedIndex: undefined,
      isProbing: false,
    };
    this.states.set(learner.id, state);
    if (learner.isRestoring) state.hasCaughtUp = false;
    if (this.isIdle(state)) state.currentAtMs = nowMs;
    else if (!state.isProbing) probe(state, nowMs);
  }

  /** Forgets a learner that was removed from this node. */
  remove(id: GroupId): void {
    this.states.delete(id);
  }

  /** The lag of the learner that is furthest behind, or 0 if this node is no read replica. */
  get longestLagMs(): number {
    return Math.max(0, ...Array.from(this.states.keys(), (id) => this.getLagMs(id)));
  }

  /** Returns true if the learner has been behind for too long, whatever the cause is. */
  isOverdue(id: GroupId): boolean {
    return this.getLagMs(id) > readerLagMsMax;
  }

  /**
   * Returns true if the learner is overdue although it knows a leader, or reaches enough voters to
   * elect one. Otherwise the shard may have lost its quorum, and then no node has newer data.
   */
  isFallingBehind(id: GroupId): boolean {
    if (!this.isOverdue(id)) return false;
    return (
      this.states.get(id)?.learner.leaderNode !== undefined || this.connections.reachesMajority(id)
    );
  }

  /** Returns true if the learner should serve reads, and false if the node should forward them. */
  canServe(id: GroupId): boolean {
    return this.states.get(id)?.hasCaughtUp === true && !this.isFallingBehind(id);
  }

  private getLagMs(id: GroupId): number {
    const state = this.states.get(id);
    return state === undefined ? 0 : this.clock.monotonicMs() - state.currentAtMs;
  }

  private isIdle({ learner, hasCaughtUp, confirmedIndex }: LearnerState): boolean {
    const { id, leaderNode } = learner;
    if (!hasCaughtUp || leaderNode === undefined || this.isOverdue(id)) return false;
    return (
      this.connections.canReceiveFrom(leaderNode) && learner.status().lastIndex === confirmedIndex
    );
  }
}

function probe(state: LearnerState, sentAtMs: number): void {
  state.isProbing = true;
  state.confirmedIndex = undefined;
  state.learner.readIndex({ lease: false }, (outcome) => {
    state.isProbing = false;
    // After a failed probe the lag keeps growing, and the next measurement sends another one.
    if (outcome.kind !== 'ready') return;
    state.currentAtMs = sentAtMs;
    state.confirmedIndex = outcome.index;
    state.hasCaughtUp = true;
  });
}
