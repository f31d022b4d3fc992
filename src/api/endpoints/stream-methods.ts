/** The streaming calls as services see them, and their limits, whatever carries them. */
import type {
  BatchReply,
  BatchRequest,
  ScanReply,
  ScanRequest,
  WatchRequest,
} from '../../../proto/messages.js';
import type { UserPermissions } from '../../auth/access.js';
import type { ApiLimits } from '../../config/limits.js';
import { KvError } from '../../errors.js';
import { rpc } from '../../wire/rpc.js';

/** Where a stream's replies go. */
export interface ReplySink<T> {
  /** Resolves when the client has room for more; rejects when it stays away for too long. */
  send(reply: T): Promise<void>;
  /** Resolves when this very reply has left; rejects as `send` does. */
  flush(reply: T): Promise<void>;
  /** The client cancelled, or its connection is gone. */
  readonly ended: boolean;
  /**
   * Rights of the caller, asked for with each message because they may have changed; undefined: may do everything.
   * Throws KvError for a caller that is not known any more.
   */
  access(): UserPermissions | undefined;
}

export type PipelineSink = Omit<ReplySink<BatchReply>, 'flush'>;

/** The calls that are no unary KV calls. They reject with KvError. */
export interface StreamMethods {
  scan(request: ScanRequest, sink: ReplySink<ScanReply>): Promise<void>;
  /** Answers each batch, in any order. */
  readonly pipeline: (requests: AsyncIterable<BatchRequest>, sink: PipelineSink) => Promise<void>;
  /** Sends encoded events until the watcher leaves. */
  watch(request: WatchRequest, sink: ReplySink<Uint8Array>): Promise<void>;
}

/** How long a stream's client may leave replies unread before its stream is cancelled, ms. */
export const unreadMsMax = 30_000;

/**
 * The same for a scan. A gRPC library buffers megabytes and reports that it has room only after it has used up much of
 * them, so a client that works on each record looks idle for minutes.
 */
export const scanUnreadMsMax = 300_000;

export function unreadError(ms: number): KvError {
  return new KvError(
    `the client did not read replies for ${ms} ms: read faster, or continue after the last reply`,
    { code: 'KV_SLOW_CLIENT', outcome: 'unknown' },
  );
}

/** Tells whether the client of a call may wait for a reply before it ends its request. */
export function streamsRequests(path: string): boolean {
  return path === rpc.pipeline.path || path.startsWith('/grpc.reflection.');
}

/** Limit of one message of a client. */
export function messageBytesMaxOf({ requestBytesMax }: ApiLimits): number {
  return requestBytesMax + 1024;
}
