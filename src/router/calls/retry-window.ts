/**
 * Decides for how long `Router` retries a request that has had no effect.
 *
 * Invariant: the window limits the wait for a shard that is stuck, and time that a request spends
 * at a working leader does not use it up. For example, a write that waits 20 s behind a large commit and
 * then loses its leader gets a whole window to find the next one. The request's deadline ends all retries.
 */
import type { KvError } from '../../runtime/errors.js';
import { isSlotInUse } from '../../shard/base/shard-errors.js';
import { slotWaitMsMax } from '../../shard/slot-waits/slot-turns.js';
import { findGiveUpMs } from '../../wire/give-up-time.js';

/** The delay between two attempts of a request. */
export const retryDelayMs = 15;
/** The delay after a full queue has refused the request. It is longer, because each attempt adds load. */
export const fullQueueDelayMs = 100;
const windowMsDefault = 5000;
/**
 * If an election or a slot's handover begins near the end of the window, the request is still retried
 * for this long.
 */
const graceMsMax = 1500;
/** A leader refuses a stuck request sooner than this, so a longer attempt has made progress. */
const stuckAttemptMsMax = slotWaitMsMax + 2000;

/**
 * The reason for a failed attempt. `inUse` means that the slot's holder is making progress, whereas a
 * `locked` slot may be waiting for a dead coordinator.
 */
type Cause = 'noLeader' | 'moving' | 'inUse' | 'locked';

export class RetryWindow {
  private readonly windowMs: number;
  private readonly giveUpMs: number;
  private endMs: number;
  private attemptStartMs: number;
  /** The causes that have had their grace period in this window. */
  private readonly causes = new Set<Cause>();

  constructor(startMs: number, deadlineMs: number, windowMs = windowMsDefault) {
    this.windowMs = windowMs;
    this.giveUpMs = findGiveUpMs(startMs, deadlineMs);
    this.endMs = startMs + windowMs;
    this.attemptStartMs = startMs;
  }

  /** Records a transient error, and returns whether there is time for another attempt. */
  recordFailure(error: KvError, nowMs: number): boolean {
    const cause = findCause(error);
    if (cause === 'inUse' || nowMs - this.attemptStartMs > stuckAttemptMsMax) {
      this.endMs = nowMs + this.windowMs;
      this.causes.clear();
    } else if (cause !== 'locked' && !this.causes.has(cause))
      this.endMs = Math.max(this.endMs, nowMs + Math.min(this.windowMs, graceMsMax));
    this.causes.add(cause);
    this.attemptStartMs = nowMs + retryDelayMs;
    return this.attemptStartMs < Math.min(this.endMs, this.giveUpMs);
  }
}

/**
 * Classifies an error. Moving, locked and in-use slots differ only in the message, because released
 * clients need the code KV_MOVING to retry them.
 */
function findCause(error: KvError): Cause {
  const { code, message } = error;
  if (code === 'KV_UNAVAILABLE' || code === 'KV_NOT_LEADER') return 'noLeader';
  if (isSlotInUse(error)) return 'inUse';
  return message.includes('is locked by') ? 'locked' : 'moving';
}
