/**
 * Bounds the memory of a node's large Redis replies, from the first page that a job reads until the
 * reply has left the process. Read-only gRPC transactions use it too.
 *
 * The size of a reply is unknown until its job runs, so a job reserves memory while it runs. If there
 * is none, the job is aborted without any effect, waits in a queue, and runs again. For example, of
 * 200 concurrent GETs of a 32 MiB string, three read it, and the others wait until those replies are sent.
 *
 * A waiting job holds no memory, lock or snapshot. It waits only for running jobs, which never wait
 * for memory, and for sockets, which are closed if they stall. A job releases its memory before it is
 * forwarded, because it may wait for memory on the other node. So the wait cannot deadlock.
 */
import { MiB } from '../../runtime/bytes.js';
import { KvError } from '../../runtime/errors.js';
import type { Cancel, Clock } from '../../runtime/clock.js';
import { redisFlowCounts } from '../../observe/keyspace-counts.js';
import type { EndSignal } from '../../runtime/lifetime.js';
import { oncePerTick, PeriodicTask } from '../../runtime/tasks.js';
import type { Call } from '../../shard/base/call.js';

/** A job may read and return this much without a reservation, so small commands never wait. */
export const unreservedBytesMax = MiB;
/** A job reserves this multiple of what it has needed so far, so that it is rarely aborted halfway. */
const growthFactor = 4;
/**
 * While jobs wait, memory is reclaimed at this interval from requests that have ended, and from
 * jobs that have not used their grant (the memory that they were given after a wait).
 */
export const reclaimIntervalMs = 250;
/**
 * A job that has not used its grant within this time loses it, because it probably waits for a lock or
 * a leader. The time doubles with each further grant, so that a slow job cannot starve.
 */
export const unusedGrantMsMax = 1000;

/** Aborts a job, which must then call `ReplyReservation.wait` and run again. Clients never see it. */
export class ReplyMemoryError extends KvError {
  constructor() {
    super('the node has no memory for a large reply', {
      code: 'KV_TOO_LARGE',
      outcome: 'notApplied',
    });
  }
}

interface Waiter {
  readonly reservation: ReplyReservation;
  readonly bytes: number;
  readonly resume: () => void;
  stopListening?: Cancel | undefined;
}

export class ReplyMemory {
  /** Called when a job begins to wait. The Redis ports then look for clients that do not read. */
  onWait: (() => void) | undefined;
  readonly bytesMax: number;
  private readonly clock: Clock;
  private reservedBytes = 0;
  private unsentBytes = 0;
  private readonly holders = new Set<ReplyReservation>();
  private readonly waiters: Waiter[] = [];
  private readonly grantAtEndOfTick: () => void;
  private readonly reclaiming: PeriodicTask;

  constructor(bytesMax: number, clock: Clock) {
    this.bytesMax = bytesMax;
    this.clock = clock;
    this.grantAtEndOfTick = oncePerTick(clock, () => this.grant());
    this.reclaiming = new PeriodicTask(clock, reclaimIntervalMs, () => this.reclaim());
  }

  get bytes(): number {
    return this.reservedBytes + this.unsentBytes;
  }

  get hasWaiters(): boolean {
    return this.waiters.length > 0;
  }

  /**
   * True if unsent replies alone leave no room for the first waiting job. That job can then start
   * only when clients read their replies or are disconnected.
   */
  get isWaitingForReaders(): boolean {
    const [next] = this.waiters;
    return next !== undefined && !this.fits(next.bytes, this.unsentBytes);
  }

  /** Counts large replies that wait in a socket's buffer. A negative amount releases them. */
  countUnsent(bytes: number): void {
    this.unsentBytes += bytes;
    if (bytes < 0) this.scheduleGrants();
  }

  /**
   * Changes the size of a reservation, or returns false if there is no room. While jobs wait, it
   * also refuses a job that has no memory yet, so that the queue is fair.
   */
  tryResize(reservation: ReplyReservation, bytes: number): boolean {
    if (reservation.bytes === 0 && this.hasWaiters) return false;
    if (!this.fits(bytes, this.bytes - reservation.bytes)) return false;
    this.resize(reservation, bytes);
    return true;
  }

  resize(reservation: ReplyReservation, bytes: number): void {
    if (bytes < reservation.bytes) this.scheduleGrants();
    this.reservedBytes += bytes - reservation.bytes;
    reservation.bytes = bytes;
    if (bytes > 0) this.holders.add(reservation);
    else this.holders.delete(reservation);
  }

  /** Queues a job until its memory is free or its call ends. A job that has waited before goes to the front. */
  enqueue(waiter: Waiter, hasWaitedBefore: boolean): void {
    if (hasWaitedBefore) this.waiters.unshift(waiter);
    else this.waiters.push(waiter);
    redisFlowCounts.memory_waits++;
    waiter.stopListening = waiter.reservation.call?.onEnded(() => {
      this.dequeue(waiter);
      this.scheduleGrants();
    });
    this.reclaiming.start();
    this.scheduleGrants();
    this.onWait?.();
  }

  private dequeue(waiter: Waiter): void {
    waiter.stopListening?.();
    const index = this.waiters.indexOf(waiter);
    if (index >= 0) this.waiters.splice(index, 1);
  }

  /** A reply always fits if it is the only one, so any legal command succeeds on an idle node. */
  private fits(bytes: number, otherBytes: number): boolean {
    return otherBytes === 0 || otherBytes + bytes <= this.bytesMax;
  }

  /**
   * Gives free memory to the waiting jobs, in order. This happens at the end of the tick, because a
   * finished job releases its reservation just before its reply is counted as unsent.
   */
  private scheduleGrants(): void {
    if (this.hasWaiters) this.grantAtEndOfTick();
  }

  private grant(): void {
    for (let next = this.waiters[0]; next !== undefined; next = this.waiters[0]) {
      const { reservation, bytes, resume } = next;
      if (!this.fits(bytes, this.bytes)) return;
      this.dequeue(next);
      this.resize(reservation, bytes);
      reservation.grantedAtMs = this.clock.monotonicMs();
      resume();
    }
  }

  private reclaim(): void {
    const nowMs = this.clock.monotonicMs();
    for (const holder of this.holders)
      if (holder.isEnded || holder.isGrantOverdue(nowMs)) holder.release();
    const cancelled = this.waiters.filter(({ reservation }) => reservation.isCancelled);
    for (const waiter of cancelled) this.dequeue(waiter);
    for (const { resume } of cancelled) resume();
    this.scheduleGrants();
    if (!this.hasWaiters) this.reclaiming.stop();
  }
}

/**
 * The memory that one job has reserved in `ReplyMemory`. It is zero until the job needs more than
 * `unreservedBytesMax`.
 */
export class ReplyReservation {
  bytes = 0;
  /** The time at which the job was granted memory that it has not yet used. */
  grantedAtMs: number | undefined;
  /**
   * The job's request. An executor silently drops a job whose request has ended, so `ReplyMemory`
   * must itself remove the job from the queue, or reclaim its memory.
   */
  call: EndSignal | undefined;
  private readonly memory: ReplyMemory;
  private readonly replyBytesMax: number;
  private readonly signal: AbortSignal | undefined;
  private wantedBytes = 0;
  private waits = 0;

  /** `signal` is aborted when the client of a blocking command stops waiting. */
  constructor(memory: ReplyMemory, replyBytesMax: number, signal?: AbortSignal) {
    this.memory = memory;
    this.replyBytesMax = replyBytesMax;
    this.signal = signal;
  }

  get isEnded(): boolean {
    return this.call?.ended === true;
  }

  get isCancelled(): boolean {
    return this.signal?.aborted === true;
  }

  isGrantOverdue(nowMs: number): boolean {
    return nowMs - (this.grantedAtMs ?? nowMs) >= unusedGrantMsMax * 2 ** (this.waits - 1);
  }

  /** Called by a running job with the bytes that it needs in total. Throws ReplyMemoryError. */
  require(bytes: number): void {
    if (!this.tryRequire(bytes)) throw new ReplyMemoryError();
  }

  /** Works like `require`, but returns false instead of throwing. */
  tryRequire(bytes: number): boolean {
    if (bytes <= unreservedBytesMax) return true;
    this.grantedAtMs = undefined;
    if (this.bytes >= Math.min(bytes, this.replyBytesMax)) return true;
    this.wantedBytes = Math.min(growthFactor * bytes, this.replyBytesMax);
    return this.memory.tryResize(this, this.wantedBytes);
  }

  /**
   * Calls `resume` once the aborted job has its memory, or has been cancelled. It is never called if
   * the request ends first. A job that is aborted twice waits for the largest size, which it cannot outgrow.
   */
  wait(resume: () => void): void {
    this.release();
    const hasWaitedBefore = this.waits++ > 0;
    const bytes = hasWaitedBefore ? this.replyBytesMax : this.wantedBytes;
    this.memory.enqueue({ reservation: this, bytes, resume }, hasWaitedBefore);
  }

  /** Works like `wait`. A forwarded call also gives up its place in its connection's flow control. */
  suspendCall(call: Call, resume: () => void): void {
    call.markNotApplied();
    const requeue = call.suspend();
    this.wait(() => requeue(resume));
  }

  /** Frees the memory. The job may reserve it again if it runs once more. */
  release(): void {
    this.grantedAtMs = undefined;
    if (this.bytes > 0) this.memory.resize(this, 0);
  }
}
