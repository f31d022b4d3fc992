/** Runs one server-streaming RPC as an async generator. The node sends only as fast as the caller reads. */
import type { RpcMethod } from '../../proto/rpc-method.js';
import type { KvError } from '../runtime/errors.js';
import { startCall } from '../wire/identity-check.js';
import { fillDefaults } from '../wire/own-fields.js';
import { unwatchAbort, watchAbort } from './abort-watch.js';
import { closedError, type Connections } from './connections.js';
import {
  callEndToError,
  cancelledError,
  encodeRequest,
  noReplyError,
  undecodableReplyError,
} from './unary-call.js';

export interface StreamCallOptions {
  readonly endpoint: string;
  readonly signal?: AbortSignal | undefined;
  /** The call fails with KV_DEADLINE if the caller waits this long, and no byte of a reply arrives. */
  readonly silenceMsMax: number;
  /** Replaces `silenceMsMax` for the first reply. */
  readonly firstReplyMsMax?: number;
}

/**
 * Makes one attempt at one endpoint, and yields its replies. Throws KvError, also if the signal aborts or the client
 * closes. Both cancel the call at once, even if the caller is not reading.
 */
export async function* callStream<Request extends object, Reply extends object>(
  connections: Connections,
  method: RpcMethod<Request, Reply>,
  request: Request,
  { endpoint, signal, silenceMsMax, firstReplyMsMax = silenceMsMax }: StreamCallOptions,
): AsyncGenerator<Reply, void> {
  if (signal?.aborted === true) throw cancelledError('notApplied');
  const bytes = encodeRequest(method, request);
  const unread: Buffer[] = [];
  let end: KvError | 'complete' | undefined;
  let wake = (): void => undefined;
  const headers = { ':path': method.path, ...connections.headers };
  const connection = connections.getStreamConnection(endpoint);
  const call = startCall(connection, connections.findExpectedNode(endpoint), headers, {
    onMessage: (message) => {
      // The copy keeps a retained value from holding on to the whole receive buffer.
      if (unread.push(Buffer.from(message)) > 1) call.pause();
      wake();
    },
    onEnd: (how) => {
      const isSuccess = how.kind === 'status' && how.status['grpc-status'] === '0';
      end = isSuccess ? 'complete' : callEndToError(how, endpoint);
      wake();
    },
  });
  const stop = (): void => {
    for (const each of [signal, connections.closed]) unwatchAbort(each, onAbort);
    call.cancel();
  };
  const abandon = (error: KvError): void => {
    stop();
    unread.length = 0;
    end = error;
    wake();
  };
  const onAbort = (): void => {
    abandon(connections.closed.aborted ? closedError('notApplied') : cancelledError('notApplied'));
  };
  const waitForEvent = async (ms: number): Promise<void> => {
    let { receivedBytes } = call;
    const cancelTimer = connections.clock.every(ms, () => {
      if (call.receivedBytes === receivedBytes) abandon(noReplyError(endpoint));
      ({ receivedBytes } = call);
    });
    call.resume();
    await new Promise<void>((resolve) => (wake = resolve));
    cancelTimer();
  };
  for (const each of [signal, connections.closed]) watchAbort(each, onAbort);
  try {
    call.finish(bytes);
    for (let waitMs = firstReplyMsMax; ; waitMs = silenceMsMax) {
      if (unread.length === 0 && end === undefined) await waitForEvent(waitMs);
      const message = unread.shift();
      if (message !== undefined) yield decodeReply(method, message, endpoint);
      else if (end === 'complete') return;
      else if (end !== undefined) throw end;
    }
  } finally {
    stop();
  }
}

function decodeReply<Reply extends object>(
  { reply }: Pick<RpcMethod<object, Reply>, 'reply'>,
  message: Buffer,
  endpoint: string,
): Reply {
  try {
    return fillDefaults(reply.decode(message));
  } catch (cause) {
    throw undecodableReplyError(endpoint, cause);
  }
}
