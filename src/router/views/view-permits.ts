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
import type { Cancel, Clock } from '../../runtime/clock.js';

export const permitsMax = 64;
export const viewIdleMsMax = 30_000;
const contendedIdleMsMax = 1000;
const contendedHoldMsMax = 30_000;
export const waitingCallsMax = 10_000;
const checkIntervalMs = 250;

export interface ViewCall {
  /** True once the client has cancelled the call or disconnected. */
  readonly ended: boolean;
}

export interface Permit {
  /** The time since which the holder has waited for its client, or undefined while it works. */
  idleSinceMs: number | undefined;
  /** The size of the holder's latest page, as a multiple of the usual size, and at least 1. */
  pageFactor: number;
  /** Closes the holder's views. Called only while the permit is idle. */
  onRevoked: () => void;
  readonly grantedAtMs: number;
}

interface WaitingCall {
  readonly call: ViewCall;
  readonly resolve: (permit: Permit) => void;
  readonly reject: (error: KvError) => void;
}

export class ViewPermits {
  private readonly clock: Clock;
  private readonly granted = new Set<Permit>();
  private waiting: WaitingCall[] = [];
  private cancelChecks: Cancel | undefined;

  constructor(clock: Clock) {
    this.clock = clock;
  }

  get grantedCount(): number {
    return this.granted.size;
  }

  get waitingCount(): number {
    return this.waiting.length;
  }

  tryAcquire(): Permit | undefined {
    if (this.granted.size >= permitsMax) return undefined;
    const grantedAtMs = this.clock.monotonicMs();
    const permit: Permit = {
      idleSinceMs: undefined,
      pageFactor: 1,
      onRevoked: () => undefined,
      grantedAtMs,
    };
    this.granted.add(permit);
    this.cancelChecks ??= this.clock.every(checkIntervalMs, () => {
      this.check();
    });
    return permit;
  }

  /** Grants permits in order of arrival. Rejects with KvError if the call ends or too many wait. */
  acquire(call: ViewCall): Promise<Permit> {
    return new Promise((resolve, reject) => {
      const permit = this.tryAcquire();
      if (permit !== undefined) resolve(permit);
      else if (this.waiting.length >= waitingCallsMax) reject(tooManyWaitingError());
      else this.waiting.push({ call, resolve, reject });
    });
  }

  release(permit: Permit): void {
    if (!this.granted.delete(permit)) return;
    const next = this.waiting.shift();
    const handedOver = next && this.tryAcquire();
    if (handedOver !== undefined) next?.resolve(handedOver);
    if (this.granted.size > 0) return;
    this.cancelChecks?.();
    this.cancelChecks = undefined;
  }

  private check(): void {
    for (const { call, reject } of this.waiting) if (call.ended) reject(callEndedError());
    this.waiting = this.waiting.filter(({ call }) => !call.ended);
    const nowMs = this.clock.monotonicMs();
    for (const permit of this.granted) {
      if (permit.idleSinceMs === undefined) continue;
      const [idleMs, heldMs] = [nowMs - permit.idleSinceMs, nowMs - permit.grantedAtMs];
      const isSlow =
        idleMs >= contendedIdleMsMax * permit.pageFactor || heldMs >= contendedHoldMsMax;
      if (idleMs < viewIdleMsMax && !(isSlow && this.waiting.length > 0)) continue;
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
