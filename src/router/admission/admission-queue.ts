/**
 * Admission control for the new requests of all gRPC and Redis connections of a node.
 *
 * Invariant: one event-loop tick starts a bounded amount of work, and waiting connections are
 * served by deficit round robin. As in FQ-CoDel, connections with little outstanding work wait in a
 * separate *light* lane. For example, a lone GET starts in the next tick although another client has
 * 1,000 calls waiting.
 *
 * Invariant: refusals begin only when the queue has not emptied for a second (a *standing
 * queue*), and affect only the connections that fill it. A call is refused when it arrives at a long
 * queue, or when it reaches the front too late to finish in time.
 *
 * A request's cost is roughly its CPU time, in units of one small operation. Lease renewals, admin
 * calls and the requests of other nodes never enter this queue.
 */
import { KiB } from '../../runtime/bytes.js';
import type { Clock } from '../../runtime/clock.js';
import { admissionCounts } from '../../observe/keyspace-counts.js';
import { overloadedError, type KvError } from '../../runtime/errors.js';
import { oncePerTick } from '../../runtime/tasks.js';
import { TransientMap, TransientSet } from '../../runtime/transient-map.js';
import { ConcurrencyLimit, intervalMs, type Cohort } from './concurrency-limit.js';

export const tickCostMax = 1024;
/**
 * A connection whose requests cost at most this much is light, and exempt from the concurrency limit.
 * This is also the quantum of deficit round robin.
 */
const lightCostMax = 32;
/** The cost of a gRPC message, apart from its operations. */
export const callCost = 3;
const bytesPerCost = 4 * KiB;
/** The node is overloaded once its queue has not been empty for this long. */
const standingMsMin = 1000;
/**
 * An overload lasts for this long after a refusal, even if the queue empties. Refusals empty it by
 * themselves, and it would otherwise grow unchecked for `standingMsMin` again and again.
 */
const overloadHoldMs = 1000;
/** A connection whose oldest call has waited at most this long gets no refusals. */
const delayMsMax = 100;
/** A call with this much time until its deadline is started, however long it has waited. */
const sufficientTimeMs = 1000;
/**
 * Fair shares are enforced only from this queue length. On a slow machine, even clients with fixed
 * concurrency keep a shorter queue standing.
 */
const toleratedLength = 384;
/**
 * A connection's fair share of the queue is this length, divided by the number of connections in the
 * heavy lane.
 */
const sharedLength = 512;

/**
 * All refusals share one error, because building and encoding it would cost as much as a put. Its
 * message is short, because a gRPC response contains it three times.
 */
export const overloadError = overloadedError('node overloaded: retry later, or send less at once', {
  retryAfterMs: 100,
});

export function estimateCost(operations: number, bytes: number): number {
  return operations + Math.floor(bytes / bytesPerCost);
}

export interface AdmissionWaiter {
  /** Called when it is the waiter's turn. It must call `begin` for each request that it starts. */
  onAdmitted(): void;
}

/** A gRPC call or batch, which the queue may refuse while it waits. */
export interface RefusableCall {
  readonly deadlineMs: number;
  /** Answers the call with an error, and removes its waiter from the queue. */
  fail(error: KvError): void;
}

interface QueueEntry {
  readonly cost: number;
  readonly sinceMs: number;
  /** Undefined for a Redis connection, which is never refused. */
  readonly call: RefusableCall | undefined;
}

export class AdmissionQueue {
  /** The waiting gRPC calls and batches, plus the waiting Redis connections. */
  length = 0;
  readonly clock: Clock;
  readonly limit: ConcurrencyLimit;
  private readonly light = new TransientSet<ConnectionQueue>();
  private readonly heavy = new TransientSet<ConnectionQueue>();
  private tickCost = 0;
  private standingSinceMs = 0;
  private lastRefusalMs = -Infinity;
  private readonly scheduleTick: () => void;
  private isTimerSet = false;

  constructor(clock: Clock, measureIdleMs: () => number) {
    this.clock = clock;
    this.limit = new ConcurrencyLimit(clock, measureIdleMs);
    this.scheduleTick = oncePerTick(clock, () => this.serveQueue());
  }

  /** The wait of the oldest request in the queue. */
  get delayMs(): number {
    return [...this.light, ...this.heavy].reduce((ms, { delayMs }) => Math.max(ms, delayMs), 0);
  }

  // ---- Called by `ConnectionQueue`

  isOverloaded(nowMs: number): boolean {
    if (nowMs - this.lastRefusalMs < overloadHoldMs) return true;
    return this.length > 0 && nowMs - this.standingSinceMs >= standingMsMin;
  }

  countRefusal(nowMs: number): void {
    admissionCounts.refused++;
    this.lastRefusalMs = nowMs;
  }

  exceedsShare(length: number): boolean {
    return this.length >= toleratedLength && length * this.heavy.size >= sharedLength;
  }

  hasRoom(isLight: boolean): boolean {
    if (this.tickCost >= tickCostMax) return false;
    return isLight || (this.heavy.size === 0 && this.limit.hasRoom);
  }

  charge(cost: number): void {
    this.tickCost += cost;
    // The reset of `tickCost` is scheduled only once enough has accumulated, so that a single request
    // needs no callback.
    if (this.tickCost >= tickCostMax / 4) this.scheduleTick();
  }

  onAdded(connection: ConnectionQueue): void {
    if (this.length++ === 0) this.standingSinceMs = this.clock.monotonicMs();
    if (connection.length === 1) this.enterLane(connection);
    else if (!connection.isLight && this.light.delete(connection)) this.heavy.add(connection);
    this.wake();
  }

  onRemoved(connection: ConnectionQueue): void {
    this.length--;
    if (connection.length === 0) this.leaveLane(connection);
  }

  /** Arranges to serve the queue: in this tick if there is room, or else when the limit changes. */
  wake(): void {
    if (this.length === 0) return;
    if (this.light.size > 0 || this.limit.hasRoom) this.scheduleTick();
    else if (!this.isTimerSet) {
      this.isTimerSet = true;
      this.clock.after(intervalMs, () => {
        this.isTimerSet = false;
        this.scheduleTick();
      });
    }
  }

  private enterLane(connection: ConnectionQueue): void {
    (connection.isLight ? this.light : this.heavy).add(connection);
  }

  private leaveLane(connection: ConnectionQueue): void {
    if (!this.light.delete(connection)) this.heavy.delete(connection);
  }

  private serveQueue(): void {
    this.tickCost = 0;
    this.limit.adjust();
    // The lanes alternate, so that neither starves. Each pass serves a waiter or pays off a deficit.
    for (let hasServed = true; hasServed && this.tickCost < tickCostMax;) {
      hasServed = this.serveNext(this.light);
      if (this.limit.hasRoom && this.serveNext(this.heavy)) hasServed = true;
    }
    this.wake();
  }

  private serveNext(lane: TransientSet<ConnectionQueue>): boolean {
    const [connection] = lane;
    if (connection === undefined) return false;
    // The light lane forgives a deficit, because the requests that caused it have ended.
    const deficit = lane === this.light ? 0 : Math.min(0, connection.credit);
    connection.credit = deficit + lightCostMax;
    while (connection.credit > 0 && connection.length > 0) {
      const before = this.tickCost;
      connection.admitNext();
      this.tickCost = Math.max(this.tickCost, before + 1);
      connection.credit -= Math.min(this.tickCost - before, tickCostMax);
    }
    this.leaveLane(connection);
    if (connection.length > 0) this.enterLane(connection);
    return true;
  }
}

/** The waiting and running requests of one connection, or of one Pipeline stream. */
export class ConnectionQueue {
  /**
   * The deficit counter: the cost that the connection may still start in its turn. A large request
   * makes it negative.
   */
  credit = 0;
  /** The cost of the waiting and the running requests. */
  private cost = 0;
  private readonly waiters = new TransientMap<AdmissionWaiter, QueueEntry>();
  /** Caches the first entry of `waiters`, because every refusal reads it. */
  private oldest: QueueEntry | undefined;
  private readonly node: AdmissionQueue;

  constructor(node: AdmissionQueue) {
    this.node = node;
  }

  get length(): number {
    return this.waiters.size;
  }

  get isLight(): boolean {
    return this.cost <= lightCostMax;
  }

  get delayMs(): number {
    return this.measureDelayMs(this.node.clock.monotonicMs());
  }

  /** A cheap precondition of `refuses`. While it is false, no new call of this connection is refused. */
  get mayRefuse(): boolean {
    return this.length > 0 && !this.isLight;
  }

  /**
   * Returns true, and counts the refusal, if a new gRPC call should fail with `overloadError`.
   * `remainingMs` is the time until the call's deadline.
   */
  refuses(remainingMs: number): boolean {
    if (!this.mayRefuse) return false;
    const { node, length } = this;
    const nowMs = node.clock.monotonicMs();
    if (!node.isOverloaded(nowMs)) return false;
    const delayMs = this.measureDelayMs(nowMs);
    // Even a short queue refuses a call that would probably time out after it has started.
    const wouldTimeOut = delayMs > remainingMs / 2;
    if (delayMs <= delayMsMax || !(wouldTimeOut || node.exceedsShare(length))) return false;
    node.countRefusal(nowMs);
    return true;
  }

  private measureDelayMs(nowMs: number): number {
    if (this.oldest === undefined) [this.oldest] = this.waiters.values();
    return nowMs - (this.oldest?.sinceMs ?? nowMs);
  }

  /** Returns true if the waiter may start now. Otherwise it is queued, unless it already waits. */
  request(waiter: AdmissionWaiter, cost: number, call?: RefusableCall): boolean {
    const { node, waiters } = this;
    if (waiters.size === 0 && node.hasRoom(this.cost + cost <= lightCostMax)) return true;
    if (waiters.has(waiter)) return false;
    waiters.set(waiter, { cost, sinceMs: node.clock.monotonicMs(), call });
    this.cost += cost;
    node.onAdded(this);
    return false;
  }

  /** Removes a waiter, and returns false if it was not waiting. */
  remove(waiter: AdmissionWaiter): boolean {
    const entry = this.waiters.size === 0 ? undefined : this.waiters.get(waiter);
    if (entry === undefined) return false;
    this.waiters.delete(waiter);
    this.oldest = undefined;
    this.cost -= entry.cost;
    this.node.onRemoved(this);
    return true;
  }

  /** Starts the oldest waiter, or refuses it if its work would probably be wasted. */
  admitNext(): void {
    const [oldest] = this.waiters;
    if (oldest === undefined) return;
    const [waiter, { call, sinceMs }] = oldest;
    if (call !== undefined && this.isTooLate(call.deadlineMs, sinceMs)) {
      this.node.countRefusal(this.node.clock.monotonicMs());
      call.fail(overloadError);
    } else if (this.remove(waiter)) waiter.onAdmitted();
  }

  /** Under overload, a call is too late if it has spent most of its time waiting, and little is left. */
  private isTooLate(deadlineMs: number, sinceMs: number): boolean {
    const nowMs = this.node.clock.monotonicMs();
    if (this.isLight || !this.node.isOverloaded(nowMs)) return false;
    const waitedMs = nowMs - sinceMs;
    return waitedMs > delayMsMax && deadlineMs - nowMs < Math.min(waitedMs, sufficientTimeMs);
  }

  /** Counts a request as running. The caller must pass the result to `end`. */
  begin(cost: number): Cohort | undefined {
    this.cost += cost;
    this.node.charge(cost);
    return this.isLight ? undefined : this.node.limit.begin(cost);
  }

  end(cohort: Cohort | undefined, cost: number): void {
    this.cost -= cost;
    if (cohort === undefined) return;
    this.node.limit.end(cohort, cost);
    this.node.wake();
  }
}
