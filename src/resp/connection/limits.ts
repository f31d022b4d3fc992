/** The limits on what one Redis connection may hold, and on how long it may stall. */
import type { ReaderLimits } from '../protocol/command-reader.js';

export interface ConnectionLimits extends ReaderLimits {
  /**
   * Limits the total number of keys of the commands in flight, because each key may add a value to
   * a reply.
   */
  readonly keysInFlightMax: number;
  /** Returns true if the cluster's nodes are far apart, which lets more writes be in flight. */
  readonly isDistant?: () => boolean;
  /** No further command starts while the client has more than this many bytes of unread replies. */
  readonly unreadBytesMax: number;
  /** Overrides the default timeout for a stalled client. */
  readonly stallTimeoutMs?: number;
}

/**
 * The capacity of the reply queue, as a multiple of `keysInFlightMax`. The queue needs the extra
 * room because finished replies wait in it for earlier ones.
 */
export const queuedRepliesPerKey = 8;
/**
 * Between distant nodes, a key counts this much towards `keysInFlightMax` if its reply holds no value.
 * The weight is a power of two, so that its sums are exact.
 */
export const distantWriteWeight = 1 / 8;
/** The lowest limit on a subscriber's unread bytes. Another node can relay this many at once. */
export const subscriberBufferBytesMin = 2 * 1024 * 1024;
/**
 * A client is disconnected after this time if it reads no replies, stalls within a command, or
 * keeps a half-closed connection open.
 */
export const stallTimeoutMs = 30_000;
