/**
 * An adaptive limit on the work that a node has started and not yet answered.
 *
 * By Little's law, requests take about 200 ms if the node runs as much work as it finishes in 200 ms.
 * Additional work would only wait in internal queues, which have no fair scheduling. The limit applies
 * only while an event loop is busy, because requests that wait for a disk, a lock or a distant node do
 * no harm.
 *
 * Between distant nodes, a request also spends up to two round trips in transit: one to its leader, and
 * one to a follower. The limit adds that time, or else it would shrink in every interval.
 *
 * The busy loop can also be a leader's. As in explicit congestion notification, a busy node marks its
 * replies to forwarded requests. This backpressure keeps the excess in the admission queues of the other nodes.
 */
import type { Clock } from '../../runtime/clock.js';

export const intervalMs = 200;
/** The limit always leaves enough concurrency for group commit. */
const runningCostMin = 1024;
/**
 * A request counts with at most this cost. A large one yields to the others, and so must not use up the
 * limit alone.
 */
const requestCostMax = runningCostMin / 4;
const busyShareMin = 0.7;
/** Another node counts as busy for this long after a marked reply, because its replies come in bursts. */
const peerBusyMs = 2 * intervalMs;
/**
 * A request stops counting toward the limit after this time, so that requests for a locked slot or a
 * dead shard do not block admission.
 */
const countedMsMax = 1000;

/** The requests that started in one interval. */
export interface Cohort {
  readonly startMs: number;
  cost: number;
  isCounted: boolean;
}

export class ConcurrencyLimit {
  /** Returns the round trip to the farthest node, or 0 on a local network. */
  getDistanceMs: () => number = () => 0;
  private runningCost = 0;
  private costMax = Infinity;
  private finishedCost = 0;
  private finishedPerInterval = 0;
  private wasBusy = false;
  /** When the latest reply from a busy node arrived. */
  private peerBusyAtMs = -Infinity;
  private current: Cohort;
  private earlier: Cohort[] = [];
  private idleMs: number;
  private readonly clock: Clock;
  private readonly measureIdleMs: () => number;

  /** `measureIdleMs` returns the total time for which the event loop has waited for work. */
  constructor(clock: Clock, measureIdleMs: () => number) {
    this.clock = clock;
    this.measureIdleMs = measureIdleMs;
    this.idleMs = measureIdleMs();
    this.current = { startMs: clock.monotonicMs(), cost: 0, isCounted: true };
  }

  get hasRoom(): boolean {
    return this.runningCost < this.costMax;
  }

  /** Returns true if this node's own event loop was busy in the last interval. */
  checkBusy(): boolean {
    this.adjust();
    return this.wasBusy;
  }

  /** The peer forwarder calls this for each reply in which another node reports that its event loop is busy. */
  onPeerBusy(): void {
    this.adjust();
    this.peerBusyAtMs = this.clock.monotonicMs();
  }

  begin(requestCost: number): Cohort {
    const cost = Math.min(requestCost, requestCostMax);
    this.runningCost += cost;
    this.current.cost += cost;
    return this.current;
  }

  end(cohort: Cohort, requestCost: number): void {
    const cost = Math.min(requestCost, requestCostMax);
    this.finishedCost += cost;
    cohort.cost -= cost;
    if (cohort.isCounted) this.runningCost -= cost;
  }

  /** Sets a new limit if the current interval is over. */
  adjust(): void {
    const nowMs = this.clock.monotonicMs();
    const elapsedMs = nowMs - this.current.startMs;
    if (elapsedMs < intervalMs) return;
    const idleMs = this.measureIdleMs();
    this.wasBusy = 1 - (idleMs - this.idleMs) / elapsedMs >= busyShareMin;
    const isBusy = this.wasBusy || nowMs - this.peerBusyAtMs < peerBusyMs;
    const finished = (this.finishedCost * intervalMs) / elapsedMs;
    this.finishedPerInterval = Math.max(finished, (this.finishedPerInterval + finished) / 2);
    const requestMs = intervalMs + 2 * this.getDistanceMs();
    this.costMax = isBusy
      ? Math.max(runningCostMin, this.finishedPerInterval * (requestMs / intervalMs))
      : this.costMax * 2 ** (elapsedMs / intervalMs);
    this.idleMs = idleMs;
    this.finishedCost = 0;
    this.earlier.push(this.current);
    for (const cohort of this.earlier) {
      cohort.isCounted = nowMs - cohort.startMs < countedMsMax;
      if (!cohort.isCounted) this.runningCost -= cohort.cost;
    }
    this.earlier = this.earlier.filter(({ isCounted }) => isCounted);
    this.current = { startMs: nowMs, cost: 0, isCounted: true };
  }
}
