/**
 * Flap damping with exponential back-off: a node that has failed gets no leadership until it has
 * worked for a while. The wait is 5 s after one failure, 20 s after two, and so on.
 *
 * Each node keeps its own history in memory, so the back-off also works while the metadata group
 * has no leader.
 */
import type { GroupId, NodeId } from '../../../raft/index.js';
import type { NodeRecord } from '../../meta/topology/topology.js';
import type { Clock } from '../../runtime/clock.js';

/** The wait after a first failure outlasts a graceful stop, during which a node is still connected. */
const firstWaitMs = 5000;
const waitGrowthFactor = 4;
const waitMsMax = 10 * 60_000;

/** Earlier failures no longer count once a node has worked for this long. */
const forgetAfterMs = 30 * 60_000;

interface Failures {
  readonly count: number;
  /** The monotonic time at which the latest failure was last observed. */
  readonly lastSeenMs: number;
}

interface NodeHistory {
  readonly priority: number | undefined;
  isConnected: boolean;
  disconnections: Failures | undefined;
  /** Lost leaderships are counted per group, because the cause may lie in a single replica. */
  readonly lostLeaderships: Map<GroupId, Failures>;
}

export class FailureHistory {
  private readonly clock: Clock;
  private readonly nodes = new Map<NodeId, NodeHistory>();

  constructor(clock: Clock) {
    this.clock = clock;
  }

  /** Records which nodes are connected now. `isConnected` must return true for this node. */
  observe(nodes: readonly NodeRecord[], isConnected: (node: NodeId) => boolean): void {
    const voting = nodes.filter(({ state, role }) => state !== 'removed' && role !== 'reader');
    const connected = new Set(voting.map(({ id }) => id).filter(isConnected));
    // A node that reaches no majority is probably cut off itself, so it does not blame the others.
    const seesMajority = 2 * connected.size > voting.length;
    for (const node of voting) {
      const history = this.getHistory(node);
      const { isConnected: wasConnected, disconnections } = history;
      history.isConnected = connected.has(node.id);
      if (history.isConnected || !seesMajority) continue;
      history.disconnections = wasConnected
        ? this.addFailure(disconnections)
        : disconnections && { ...disconnections, lastSeenMs: this.clock.monotonicMs() };
    }
  }

  /** Records that a node has lost, or has failed to take, a leadership that it should have. */
  recordLostLeadership(node: NodeId, group: GroupId): void {
    const lost = this.nodes.get(node)?.lostLeaderships;
    lost?.set(group, this.addFailure(lost.get(group)));
  }

  /** Returns true if the node has failed too recently to be given the group's leadership. */
  mustWait(node: NodeId, group: GroupId): boolean {
    const history = this.nodes.get(node);
    return [history?.disconnections, history?.lostLeaderships.get(group)].some((failures) => {
      if (failures === undefined) return false;
      const waitMs = Math.min(firstWaitMs * waitGrowthFactor ** (failures.count - 1), waitMsMax);
      return this.clock.monotonicMs() - failures.lastSeenMs < waitMs;
    });
  }

  /** Returns a node's history. A new priority clears it, which lets an operator end a wait. */
  private getHistory({ id, priority }: NodeRecord): NodeHistory {
    let history = this.nodes.get(id);
    if (history === undefined || history.priority !== priority) {
      history = {
        priority,
        isConnected: false,
        disconnections: undefined,
        lostLeaderships: new Map(),
      };
      this.nodes.set(id, history);
    }
    return history;
  }

  private addFailure(earlier: Failures | undefined): Failures {
    const nowMs = this.clock.monotonicMs();
    const isRepeated = earlier !== undefined && nowMs - earlier.lastSeenMs < forgetAfterMs;
    return { count: isRepeated ? earlier.count + 1 : 1, lastSeenMs: nowMs };
  }
}
