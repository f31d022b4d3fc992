/**
 * Defines the interfaces and limits of the streaming RPCs, whichever server carries them.
 */
import type {
  BatchReply,
  BatchRequest,
  KeyWatchRequest,
  RangeReply,
  RangeRequest,
  ScanReply,
  ScanRequest,
  WatchRequest,
} from '../../../proto/messages.js';
import type { UserPermissions } from '../../auth/access.js';
import type { ApiLimits } from '../../config/limits.js';
import type { EndSignal } from '../../runtime/lifetime.js';
import type { Watch, WatchSink } from '../../watch/watch-types.js';
import { rpc } from '../../wire/rpc.js';

/** The destination of a stream's replies. */
export interface ReplySink<T> {
  /** Queues a reply, and resolves when the stream can take more or has ended. */
  send(reply: T): Promise<void>;
  /** True once the call has ended: by its client, its deadline, or replies that were left unread. */
  readonly ended: boolean;
  /**
   * Returns the caller's current permissions, or undefined if the caller is unrestricted. Call it
   * for every message, because permissions can change. Throws KvError if the caller's credentials
   * are no longer valid.
   */
  access(): UserPermissions | undefined;
}

export interface PipelineSink extends ReplySink<BatchReply> {
  /** True if a gRPC library has opened this stream before, and so may send its batches again. */
  readonly isRetried: boolean;
}

/** The handlers of the streaming RPCs. They reject with KvError. */
export interface StreamMethods {
  readonly scan: (request: ScanRequest, sink: ReplySink<ScanReply>) => Promise<void>;
  readonly range: (request: RangeRequest, sink: ReplySink<RangeReply> & EndSignal) => Promise<void>;
  /** Executes a stream of batches, and replies to each in any order. */
  readonly pipeline: (requests: AsyncIterable<BatchRequest>, sink: PipelineSink) => Promise<void>;
  /** Sends encoded topology events until the watcher disconnects. */
  readonly watch: (request: WatchRequest, sink: ReplySink<Uint8Array>) => Promise<void>;
  /** Opens a KV.Watch. Throws KvError if it is rejected. */
  readonly watchKeys: (request: KeyWatchRequest, sink: WatchSink) => Watch;
}

/** How long a client may leave a stream's replies unread before the stream is cancelled. */
export const unreadMsMax = 30_000;

/**
 * The longer unread timeout for scans. gRPC libraries buffer megabytes and reopen the window only
 * after consuming much of that, so a client that processes each record can look idle for minutes.
 */
export const scanUnreadMsMax = 300_000;

/**
 * Returns true for bidirectional RPCs, whose client may wait for a reply before ending its request.
 */
export function isBidirectional(path: string): boolean {
  return path === rpc.pipeline.path || path.startsWith('/grpc.reflection.');
}

/** Returns the size limit of one gRPC message from a client. */
export function getMessageBytesMax({ requestBytesMax }: ApiLimits): number {
  return requestBytesMax + 1024;
}
