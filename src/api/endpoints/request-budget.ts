/**
 * Bounds what unfinished requests make a node hold, over all connections of its client port (rule D75).
 *
 * Callers without a login can only make the calls of health and reflection, which are small (`relayed-request.ts`).
 * They have a number of calls to themselves, and use none of the bytes. So they cannot lock out callers with a login.
 */
import { KiB } from '../../bytes.js';
import { KvError } from '../../errors.js';
import type { RpcEnvironment } from '../../router/unary.js';

/** Calls of all callers without a login. It leaves about half of the health watchers to those with one. */
export const anonymousCallsMax = 512;
/** A request that has brought nothing for so long gives way to others when the budget is used up, ms. */
export const stalledMs = 1000;
/** A request up to this size is not counted: the call itself takes more memory. */
export const uncountedBytesMax = KiB;
/** A refusal waits so long for the end of its request, ms; and so many refusals wait at once. */
export const refusalWaitMs = 1000;
const waitingRefusalsMax = 1024;

export interface Evictable {
  /** Ends the call and frees its memory. The budget has released it already. */
  evict(error: KvError): void;
}

export class RequestBudget {
  /** Held by all unfinished requests. */
  bytes = 0;
  readonly bytesMax: number;
  private readonly terms: RpcEnvironment;
  /** The request that has been silent for the longest time comes first. */
  private readonly holders = new Map<Evictable, { bytes: number; sinceMs: number }>();
  /** The oldest call comes first. */
  private readonly anonymous = new Set<Evictable>();
  private waitingRefusals = 0;

  constructor(terms: RpcEnvironment) {
    this.terms = terms;
    this.bytesMax = Math.max(terms.limits.unfinishedBytesMax, 2 * terms.limits.stepBytesMax);
  }

  /** Records that a request has grown to `bytes`. Over the limit it evicts stalled requests, or else this one. */
  hold(call: Evictable, bytes: number): void {
    this.release(call);
    if (bytes <= uncountedBytesMax) return;
    const now = this.terms.clock.monotonicMs();
    this.holders.set(call, { bytes, sinceMs: now });
    this.bytes += bytes;
    if (this.bytes <= this.bytesMax) return;
    const error = overloaded(
      `unfinished requests hold ${this.bytes} bytes on this node, the limit is ${this.bytesMax}: send fewer large requests at once`,
    );
    for (const [oldest, { sinceMs }] of this.holders) {
      const evicted = now - sinceMs >= stalledMs ? oldest : call;
      this.release(evicted);
      evicted.evict(error);
      if (this.bytes <= this.bytesMax) return;
    }
  }

  /** The request is whole, or its call has ended. */
  release(call: Evictable): void {
    this.bytes -= this.holders.get(call)?.bytes ?? 0;
    this.holders.delete(call);
  }

  /** Over the limit the oldest call is evicted, so that a load balancer's new health check is always answered. */
  addAnonymous(call: Evictable): void {
    this.anonymous.add(call);
    if (this.anonymous.size <= anonymousCallsMax) return;
    const [oldest = call] = this.anonymous;
    this.anonymous.delete(oldest);
    oldest.evict(
      overloaded(
        `this node takes ${anonymousCallsMax} calls at once from callers without a login: send a token or a certificate`,
      ),
    );
  }

  removeAnonymous(call: Evictable): void {
    this.anonymous.delete(call);
  }

  /**
   * Holds a refusal back while its request arrives and is discarded. An earlier answer needs a reset of the stream, and
   * HAProxy then passes on the reset in place of the answer. Returns what to call when the request or the stream ends.
   */
  deferRefusal(send: () => void): () => void {
    const { clock, deadlines } = this.terms;
    let isSent = false;
    const sendOnce = (): void => {
      if (isSent) return;
      isSent = true;
      this.waitingRefusals -= 1;
      deadlines.remove(wait);
      send();
    };
    const wait = { deadlineMs: clock.monotonicMs() + refusalWaitMs, expire: sendOnce };
    this.waitingRefusals += 1;
    if (this.waitingRefusals > waitingRefusalsMax) sendOnce();
    else deadlines.add(wait);
    return sendOnce;
  }
}

function overloaded(message: string): KvError {
  return new KvError(message, { code: 'KV_OVERLOADED', outcome: 'notApplied', retryAfterMs: 100 });
}

/** The error for a Pipeline that is evicted: its earlier batches may be under way. */
export function asPipelineError({ message }: KvError): KvError {
  return new KvError(message, { code: 'KV_UNKNOWN_OUTCOME', outcome: 'unknown' });
}
