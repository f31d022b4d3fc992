/**
 * Bounds the memory held by partially received requests, across all connections of the client port.
 *
 * Unauthenticated callers can make only health and reflection calls, which are small
 * (`grpc-js/request-guard.ts`). These calls have their own count limit and use none of the byte budget, so
 * they cannot lock out authenticated callers.
 */
import { KiB } from '../../runtime/bytes.js';
import { overloadedError, type KvError } from '../../runtime/errors.js';
import type { RpcEnvironment } from '../../router/calls/unary.js';
import { TransientMap, TransientSet } from '../../runtime/transient-map.js';

/**
 * A node serves at most this many unauthenticated calls at once, apart from each connection's first
 * health watch. That is about half of `extraHealthWatchesMax`, so the other half remains for
 * authenticated callers.
 */
export const anonymousCallsMax = 512;
/**
 * A request that has received no data for this long counts as stalled, and is evicted first when
 * the budget is exhausted.
 */
export const stalledAfterMs = 1000;
/** Requests up to this size are not counted, because the call object itself uses more memory. */
export const uncountedBytesMax = KiB;
/**
 * The maximum time for which an error reply is held back while the rest of the rejected request
 * arrives.
 */
export const rejectionDelayMsMax = 1000;
/** The maximum number of error replies that may be held back at once. */
const deferredRejectionsMax = 1024;
/** The widened flow-control windows of all streams may add up to this share of the budget. */
const widenedShareMax = 1 / 4;

/** A call that the request budget can abort to free memory. */
export interface Evictable {
  /** Fails the call and frees its memory. The budget has already released the call's share. */
  evict(error: KvError): void;
}

export class RequestBudget {
  /** The total bytes held by unfinished requests. */
  bytes = 0;
  readonly bytesMax: number;
  private readonly environment: RpcEnvironment;
  /** The counted requests, ordered by when they last received data, oldest first. */
  private readonly unfinishedRequests = new TransientMap<
    Evictable,
    { bytes: number; sinceMs: number }
  >();
  /** The unauthenticated calls, oldest first. */
  private readonly anonymousCalls = new TransientSet<Evictable>();
  private deferredRejections = 0;
  private widenedBytes = 0;

  constructor(terms: RpcEnvironment) {
    this.environment = terms;
    this.bytesMax = Math.max(terms.limits.unfinishedBytesMax, 2 * terms.limits.stepBytesMax);
  }

  /**
   * Records that a request has grown to `bytes`. If that exceeds the budget, evicts stalled
   * requests, or else this request.
   */
  setHeldBytes(call: Evictable, bytes: number): void {
    this.release(call);
    if (bytes <= uncountedBytesMax) return;
    const now = this.environment.clock.monotonicMs();
    this.unfinishedRequests.set(call, { bytes, sinceMs: now });
    this.bytes += bytes;
    if (this.bytes <= this.bytesMax) return;
    const error = overloadedError(
      `unfinished requests hold ${this.bytes} bytes on this node, the limit is ${this.bytesMax}: send fewer large requests at once, or raise --memory-mib`,
      { retryAfterMs: 100 },
    );
    for (const [oldest, { sinceMs }] of this.unfinishedRequests) {
      const evicted = now - sinceMs >= stalledAfterMs ? oldest : call;
      this.release(evicted);
      evicted.evict(error);
      if (this.bytes <= this.bytesMax) return;
    }
  }

  /**
   * Releases a request's share of the budget. Called when the request is complete or its call has
   * ended.
   */
  release(call: Evictable): void {
    this.bytes -= this.unfinishedRequests.get(call)?.bytes ?? 0;
    this.unfinishedRequests.delete(call);
  }

  /** Returns true if a stream may widen its window by `bytes`. It must call `releaseWindow` when it ends. */
  reserveWindow(bytes: number): boolean {
    if (this.widenedBytes + bytes > widenedShareMax * this.bytesMax) return false;
    this.widenedBytes += bytes;
    return true;
  }

  releaseWindow(bytes: number): void {
    this.widenedBytes -= bytes;
  }

  /**
   * Registers an unauthenticated call. Over the limit, the oldest call is evicted, so that a load
   * balancer's new health check is always answered.
   */
  addAnonymous(call: Evictable): void {
    this.anonymousCalls.add(call);
    if (this.anonymousCalls.size <= anonymousCallsMax) return;
    const [oldest = call] = this.anonymousCalls;
    this.anonymousCalls.delete(oldest);
    oldest.evict(
      overloadedError(
        `this node takes ${anonymousCallsMax} unauthenticated calls at once: send a token or a certificate`,
        { retryAfterMs: 100 },
      ),
    );
  }

  removeAnonymous(call: Evictable): void {
    this.anonymousCalls.delete(call);
  }

  /**
   * Delays a rejection until the rest of its request has been received and discarded. Replying
   * earlier would require resetting the stream, and HAProxy then forwards the reset instead of the
   * reply. Returns the function to call when the request or the stream ends.
   */
  deferRejection(send: () => void): () => void {
    const { clock, deadlines } = this.environment;
    let isSent = false;
    const sendOnce = (): void => {
      if (isSent) return;
      isSent = true;
      this.deferredRejections -= 1;
      deadlines.remove(wait);
      send();
    };
    const wait = { deadlineMs: clock.monotonicMs() + rejectionDelayMsMax, expire: sendOnce };
    this.deferredRejections += 1;
    if (this.deferredRejections > deferredRejectionsMax) sendOnce();
    else deadlines.add(wait);
    return sendOnce;
  }
}
