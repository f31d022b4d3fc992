import { MiB } from '../bytes.js';
import { jobBudget } from './job-budget.js';

/**
 * Limits on client requests and connections. The error for an oversized request names the limit and
 * the actual size.
 */
export interface ApiLimits {
  readonly keyBytesMax: number;
  readonly valueBytesMax: number;
  /** The maximum size of a request message. On a stream, the limit applies to each message. */
  readonly requestBytesMax: number;
  /** The maximum number of operations in a batch or transaction. */
  readonly batchLengthMax: number;
  /** The maximum number of arguments of a Redis command that lists keys or elements. */
  readonly redisArgumentsMax: number;
  /**
   * The maximum size of an RPC that carries migration steps, and of the resulting entry in the
   * target's log.
   */
  readonly stepBytesMax: number;
  /**
   * The memory budget for partially received requests, shared by all connections of the client
   * port.
   */
  readonly unfinishedBytesMax: number;
  /**
   * When a connection has this many bytes of unread replies, further reads on it wait
   * (backpressure).
   */
  readonly unreadBytesMax: number;
  /** A client that is over `unreadBytesMax` and reads nothing for this long is disconnected. */
  readonly unreadMsMax: number;
  /**
   * The maximum size of a Batch or Txn reply. It equals the default receive limit of gRPC clients.
   */
  readonly replyBytesMax: number;
  /** The larger reply limit for Pipeline streams and for clients that route by the slot map. */
  readonly largeReplyBytesMax: number;
  /** The maximum number of RPCs in flight on one connection. */
  readonly streamsMax: number;
  /** The maximum number of Topology.Watch streams on this node. */
  readonly watchersMax: number;
  /** The memory for replies that watchers have left unread for longer than a heartbeat interval. */
  readonly unreadWatchBytesMax: number;
  /** The timeout of a request that has no deadline. */
  readonly timeoutMsDefault: number;
  /** Longer request timeouts are capped at this value. */
  readonly timeoutMsMax: number;
}

/** The overhead of a migration record in addition to its key and value. */
const recordOverheadBytes = 64;
/**
 * The extra room in a migration step for the largest client session record (1024 results of 4 KiB),
 * and for a chunk that was already full when a change was added to it.
 */
const stepHeadroomBytes = 8 * MiB;
/** The largest log entry that fits in one frame between nodes (src/transport/frame.ts). */
const entryBytesLimit = 288 * MiB;

/**
 * Computes the size limit of a migration step. A step must hold at least one complete change, which
 * can be a request of maximum size with one record per operation.
 */
export function stepBytesMax(requestBytesMax: number, batchLengthMax: number): number {
  const changeBytes = requestBytesMax + batchLengthMax * recordOverheadBytes;
  return Math.min(changeBytes + stepHeadroomBytes, entryBytesLimit);
}

export const defaultLimits: ApiLimits = {
  keyBytesMax: 4 * 1024,
  valueBytesMax: 1024 * 1024,
  requestBytesMax: 4 * MiB,
  batchLengthMax: 10_000,
  redisArgumentsMax: jobBudget.records,
  stepBytesMax: stepBytesMax(4 * MiB, 10_000),
  unfinishedBytesMax: 256 * MiB,
  unreadBytesMax: 8 * MiB,
  unreadMsMax: 30_000,
  replyBytesMax: 4 * MiB,
  // QuorateClient requests up to 32 values at once, so the limit covers 32 values of maximum size
  // plus overhead.
  largeReplyBytesMax: 40 * MiB,
  streamsMax: 1024,
  watchersMax: 1000,
  unreadWatchBytesMax: 128 * MiB,
  timeoutMsDefault: 10_000,
  timeoutMsMax: 120_000,
};
