/**
 * Limits the calls that hold views, because a view keeps old data from being compacted and takes
 * memory. A call needs one permit, from the node that received it, however many shards it reads. So
 * no call waits while it holds a permit, and calls cannot deadlock.
 *
 * A permit is revoked when its holder leaves it idle for 30 s. While other calls wait, it is revoked
 * after one idle second, or 30 s after it was granted, so that slow clients cannot starve them. A
 * larger page allows more idle time, which limits the rate at which unread pages can pile up.
 */
import { callEndedError, overloadedError, type KvError } from '../../runtime/errors.js';
import type { Clock } from '../../runtime/clock.js';
import type { EndSignal } from '../../runtime/lifetime.js';
import { Semaphore } from '../../runtime/semaphore.js';
import { PeriodicTask } from '../../runtime/tasks.js';

export const permitsMax = 64;
export const viewIdleMsMax = 30_000;
const contendedIdleMsMax = 1000;
const contendedHoldMsMax = 30_000;
export const waitingCallsMax = 10_000;
const checkIntervalMs = 250;

export interface Permit {
  /** The time since which the holder has waited for its client, or undefined while it works. */
  idleSinceMs: number | undefined;
  /** The size of the holder's latest page, as a multiple of the usual size, and at least 1. */
  pageFactor: number;
  /** Closes the holder's views. Called only while the permit is idle. */
  onRevoked: () => void;
  readonly grantedAtMs: number;
}

export class ViewPermits {
  private readonly clock: Clock;
  private readonly granted = new Set<Permit>();
  private readonly semaphore = new Semaphore(permitsMax);
  private readonly checks: PeriodicTask;

  constructor(clock: Clock) {
    this.clock = clock;
    this.checks = new PeriodicTask(clock, checkIntervalMs, () => this.revokeIdle());
  }

  get grantedCount(): number {
    return this.granted.size;
  }

  get waitingCount(): number {
    return this.semaphore.waitingCount;
  }

  tryAcquire(): Permit | undefined {
    return this.semaphore.tryAcquire() ? this.createPermit() : undefined;
  }

  /** Grants permits in order of arrival. Rejects with KvError if the call ends or too many wait. */
  acquire(call: EndSignal): Promise<Permit> {
    return new Promise((resolve, reject) => {
      const permit = this.tryAcquire();
      if (permit !== undefined) return resolve(permit);
      if (this.waitingCount >= waitingCallsMax) return reject(tooManyWaitingError());
      const cancelWait = this.semaphore.enqueue(() => {
        stopListening();
        resolve(this.createPermit());
      });
      const stopListening = call.onEnded(() => {
        cancelWait();
        reject(callEndedError());
      });
    });
  }

  release(permit: Permit): void {
    if (this.granted.delete(permit)) this.semaphore.release();
    if (this.granted.size === 0) this.checks.stop();
  }

  private createPermit(): Permit {
    const grantedAtMs = this.clock.monotonicMs();
    const permit: Permit = {
      idleSinceMs: undefined,
      pageFactor: 1,
      onRevoked: () => undefined,
      grantedAtMs,
    };
    this.granted.add(permit);
    this.checks.start();
    return permit;
  }

  private revokeIdle(): void {
    const nowMs = this.clock.monotonicMs();
    for (const permit of this.granted) {
      if (permit.idleSinceMs === undefined) continue;
      const [idleMs, heldMs] = [nowMs - permit.idleSinceMs, nowMs - permit.grantedAtMs];
      const isSlow =
        idleMs >= contendedIdleMsMax * permit.pageFactor || heldMs >= contendedHoldMsMax;
      if (idleMs < viewIdleMsMax && !(isSlow && this.waitingCount > 0)) continue;
      permit.onRevoked();
      this.release(permit);
    }
  }
}

function tooManyWaitingError(): KvError {
  return overloadedError(
    `${waitingCallsMax} ranges and watches already wait for this node: try again later`,
    { retryAfterMs: 1000 },
  );
}
