/** The limits on what one Redis connection may hold, and on how long it may stall. */
import type { ReaderLimits } from '../protocol/command-reader.js';

export interface ConnectionLimits extends ReaderLimits {
  /**
   * The pipelining window: no further command starts while the unanswered ones have this many keys.
   * Scripts and writes of several elements count as more than their keys (see `weighCommand`).
   */
  readonly keysInFlightMax: number;
  /** No further command starts while the client has more than this many bytes of unread replies. */
  readonly unreadBytesMax: number;
  /** Overrides the default timeout for a stalled client. */
  readonly stallTimeoutMs?: number;
}

/**
 * The capacity of the reply queue, as a multiple of `keysInFlightMax`. The queue needs the extra
 * room because finished replies wait in it for earlier ones.
 */
export const queuedRepliesPerKey = 2;
/**
 * The limit on a connection's concurrent reads, where a batch counts as one. It bounds memory,
 * because each read may return 1 MiB without reserving it.
 */
export const readsInFlightMax = 128;
/** The lowest limit on a subscriber's unread bytes. Another node can relay this many at once. */
export const subscriberBufferBytesMin = 2 * 1024 * 1024;
/**
 * A client is disconnected after this time if it reads no replies, stalls within a command, or
 * keeps a half-closed connection open.
 */
export const stallTimeoutMs = 30_000;
