/**
 * Connects the services of the streaming RPCs to a `StreamingCall`. These functions decode requests,
 * encode replies, and choose how many replies may wait for the client.
 */
import type { Codec } from '../../../proto/definitions.js';
import type { BatchReply, BatchRequest } from '../../../proto/messages.js';
import type { ApiLimits } from '../../config/limits.js';
import { KvError, messageOf } from '../../runtime/errors.js';
import { tooManyError } from '../../router/messages/convert.js';
import type { EndSignal } from '../../runtime/lifetime.js';
import { nextTick } from '../../runtime/waits.js';
import { encodeWatchReply } from '../../watch/key-events.js';
import { decodeBatch, encodeBatchReply } from '../../wire/exact-ids.js';
import { encodeLargeReply, isLargeReply } from '../../wire/large-replies.js';
import { findExcessLength } from '../../wire/list-length.js';
import { rpc } from '../../wire/rpc.js';
import { unreadMsMax, type ReplySink, type StreamMethods } from './stream-methods.js';
import type { StreamingCall } from './streaming-call.js';
import { decodeRequest } from '../../wire/decode-request.js';

/** A Pipeline queues as many replies as grpc-js would, so that its batches can run concurrently. */
const pipelineLimits = { repliesMax: 16, msMax: unreadMsMax };
/**
 * A batch with too many operations is answered with one error per operation. If it has more than this
 * many, the whole Pipeline fails instead, because the errors would exceed the 4 MiB that gRPC clients
 * accept.
 */
export const refusedBatchLengthMax = 50_000;
/** After its watch has ended, a client has this long to read the remaining replies and the status. */
const unreadWatchGraceMs = 5000;

/** Creates the handler of an RPC whose service produces one page after another. */
export function createPageHandler<Request, Page>(
  codecs: {
    readonly request: Pick<Codec<Request>, 'decode'>;
    readonly reply: Pick<Codec<Page>, 'encode'>;
  },
  service: (request: Request, sink: ReplySink<Page> & EndSignal) => Promise<void>,
  msMax: number,
): (request: Uint8Array, call: StreamingCall) => Promise<void> {
  return (request, call) => {
    const send = async (page: Page): Promise<void> => {
      await call.send(codecs.reply.encode(page), { repliesMax: 1, msMax });
      // Reading a page need not wait for I/O, so a long scan could otherwise starve other work.
      await nextTick(call.terms.clock);
    };
    return service(decodeRequest(codecs, request), createSink(call, send));
  };
}

export function createPipelineHandler(
  pipeline: StreamMethods['pipeline'],
): (requests: AsyncIterable<Uint8Array>, call: StreamingCall) => Promise<void> {
  return (requests, call) =>
    pipeline(
      decodeBatches(requests, call.terms.limits),
      Object.assign(
        createSink(call, (reply: BatchReply) => sendBatchReply(call, reply)),
        { isRetried: call.attempt.previousAttempts > 0 },
      ),
    );
}

async function sendBatchReply(call: StreamingCall, reply: BatchReply): Promise<void> {
  const encoded = isLargeReply(reply)
    ? await encodeLargeReply({ encode: encodeBatchReply }, reply, call.terms.clock, call)
    : encodeBatchReply(reply);
  // The promise is returned without `await`, which would keep `encoded` in memory beside its framed
  // copy until the client reads it.
  return encoded && call.send(encoded, pipelineLimits);
}

/** Creates the handler of KV.Watch, whose service has its own budget for unread events. */
export function createWatchHandler(
  open: StreamMethods['watchKeys'],
): (request: Uint8Array, call: StreamingCall) => Promise<void> {
  return (request, call) => {
    const watch = open(decodeRequest(rpc.watch, request), {
      access: call.access,
      send: (reply) => call.write(encodeWatchReply(reply)),
      end: (error) => {
        call.fail(error);
        if (error.code === 'KV_SLOW_CLIENT') call.discardUnreadAfter(0);
      },
    });
    call.onWritable = () => {
      watch.resume();
    };
    return new Promise((resolve) => {
      call.onEnded(() => {
        watch.cancel();
        call.discardUnreadAfter(unreadWatchGraceMs);
        resolve();
      });
    });
  };
}

function createSink<T>(call: StreamingCall, send: ReplySink<T>['send']): ReplySink<T> & EndSignal {
  return {
    send,
    access: call.access,
    onEnded: (listener) => call.onEnded(listener),
    get ended() {
      return call.ended;
    },
  };
}

/** Decodes each request as a batch. Unlike a generator, it does not retain the previous one while it waits. */
function decodeBatches(
  requests: AsyncIterable<Uint8Array>,
  limits: ApiLimits,
): AsyncIterable<BatchRequest> {
  const messages = requests[Symbol.asyncIterator]();
  const decode = (next: IteratorResult<Uint8Array>): IteratorResult<BatchRequest> =>
    next.done === true ? next : { done: false, value: parseBatch(next.value, limits) };
  return { [Symbol.asyncIterator]: () => ({ next: () => messages.next().then(decode) }) };
}

function parseBatch(message: Uint8Array, limits: ApiLimits): BatchRequest {
  const length = findExcessLength.batch(
    message,
    Math.max(limits.batchLengthMax, refusedBatchLengthMax),
  );
  if (length !== undefined) {
    const refusal = tooManyError('operations', length, limits);
    // The outcome is unknown, because this error also ends earlier batches that may be in flight.
    throw new KvError(refusal.message, { ...refusal.fields, outcome: 'unknown' });
  }
  try {
    return decodeBatch(message);
  } catch (cause) {
    throw new KvError(`a batch is malformed protobuf: ${messageOf(cause)}`, {
      code: 'KV_INTERNAL',
      outcome: 'unknown',
      cause,
    });
  }
}
