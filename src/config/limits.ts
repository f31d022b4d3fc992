import { MiB } from '../bytes.js';

/**
 * The sizes a request may have. One documented limit each; an error names the limit and the size.
 */
export interface ApiLimits {
  readonly keyBytesMax: number;
  readonly valueBytesMax: number;
  /** A whole request message, also each message of a stream. */
  readonly requestBytesMax: number;
  readonly batchLengthMax: number;
  /** A call that brings steps of a migration, and what they are in the target's log. */
  readonly stepBytesMax: number;
  /** Requests that have not arrived whole, over all connections of the client port. */
  readonly unfinishedBytesMax: number;
  /** While a connection has as many bytes of replies to read, further reads on it wait. */
  readonly unreadBytesMax: number;
  /** A client that takes nothing for so long while it has as much to read loses its connection, ms. */
  readonly unreadMsMax: number;
  /** The reply to a Batch or a Txn: what clients of gRPC take unless they are told otherwise. */
  readonly replyBytesMax: number;
  /** The same of a Pipeline, and for clients that go by the slot map. */
  readonly largeReplyBytesMax: number;
  /** Calls in flight on one connection. */
  readonly streamsMax: number;
  /** Watchers of Topology.Watch on this node. */
  readonly watchersMax: number;
  /** Used when a call brings no deadline, milliseconds. */
  readonly timeoutMsDefault: number;
  /** A longer timeout is cut to this, milliseconds. */
  readonly timeoutMsMax: number;
}

/** What a record on its way has beside its key and value. */
const recordHeadBytes = 64;
/** The largest record of a session (1024 results of 4 KiB), and a piece that was full before the change came. */
const beyondBytes = 8 * MiB;
/** A frame between nodes has room for one entry of this size (src/transport/frame.ts). */
const entryBytesLimit = 288 * MiB;

/**
 * A piece of a migration has one whole change at least: a request as large as it may be, with a record for
 * each of its operations.
 */
export function stepBytesMax(requestBytesMax: number, batchLengthMax: number): number {
  const changeBytes = requestBytesMax + batchLengthMax * recordHeadBytes;
  return Math.min(changeBytes + beyondBytes, entryBytesLimit);
}

export const defaultLimits: ApiLimits = {
  keyBytesMax: 4 * 1024,
  valueBytesMax: 1024 * 1024,
  requestBytesMax: 4 * MiB,
  batchLengthMax: 10_000,
  stepBytesMax: stepBytesMax(4 * MiB, 10_000),
  unfinishedBytesMax: 256 * MiB,
  unreadBytesMax: 8 * MiB,
  unreadMsMax: 30_000,
  replyBytesMax: 4 * MiB,
  // 32 values of the largest size, which QuorateClient asks for at once, with all that comes with them.
  largeReplyBytesMax: 40 * MiB,
  streamsMax: 1024,
  watchersMax: 1000,
  timeoutMsDefault: 10_000,
  timeoutMsMax: 120_000,
};

/** Computes the size of the record cache, which a node takes besides the memory of its engine. */
export function recordCacheMib(engineMemoryMib: number): number {
  return Math.min(engineMemoryMib / 2, 256);
}
