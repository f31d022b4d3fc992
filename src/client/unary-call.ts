/** Unary calls as promises, and what their ends mean to a caller. */
import type { Call } from '../../proto/definitions.js';
import { formatTimeout } from '../wire/grpc-frame.js';
import { KvError, type Outcome, messageOf } from '../errors.js';
import { GrpcCall, type CallEnd } from '../wire/grpc-call.js';
import { fillDefaults } from '../wire/own-fields.js';
import { errorOfStatus } from '../wire/status.js';
import { stopWatching, watchAbort } from './abort-watch.js';
import { closedError, type Connections } from './connections.js';
import { checkDeadline } from './requests.js';

/** How long after its time at the node a call may be answered, with nothing coming: then the node counts as gone. */
export const graceMs = 1000;

/** The slowest link that a call allows for. A node that hangs is found sooner, by the connection. */
const uploadBytesPerSecondMin = 32 * 1024;

/** The end of a call that brought no reply. */
export function errorOfEnd(end: CallEnd, endpoint: string): KvError {
  if (end.kind === 'broken') {
    return new KvError(`${endpoint}: ${end.tlsProblem ?? end.cause.message}`, {
      code: end.untouched ? 'KV_UNAVAILABLE' : 'KV_UNKNOWN_OUTCOME',
      outcome: end.untouched ? 'notApplied' : 'unknown',
      unreachable: true,
      tlsFailed: end.tlsProblem !== undefined,
      cause: end.cause,
    });
  }
  if (end.status['grpc-status'] !== '0') return errorOfStatus(end.status, endpoint);
  return new KvError(`${endpoint}: the reply has no message`, {
    code: 'KV_INTERNAL',
    outcome: 'unknown',
  });
}

/** `outcome`: whether it may have left before. */
export function cancelledError(outcome: Outcome): KvError {
  return new KvError("cancelled by the caller's signal", { code: 'KV_CANCELLED', outcome });
}

export function silentError(endpoint: string, fields: Partial<KvError['fields']> = {}): KvError {
  return new KvError(`${endpoint}: no answer within the deadline`, {
    code: 'KV_DEADLINE',
    outcome: 'unknown',
    ...fields,
  });
}

/** Whatever else than a KvError there is would be a bug of this client. */
export function asKvError(error: unknown): KvError {
  if (error instanceof KvError) return error;
  const text = messageOf(error);
  return new KvError(text, { code: 'KV_INTERNAL', outcome: 'unknown', cause: error });
}

function unreadable(endpoint: string, cause: unknown): KvError {
  const why = messageOf(cause);
  return new KvError(`${endpoint}: the reply cannot be read: ${why}`, {
    code: 'KV_INTERNAL',
    outcome: 'unknown',
    cause,
  });
}

/** Throws KvError KV_INVALID for a field of the wrong type. */
export function encodeRequest<Request extends object>(
  { request }: Pick<Call<Request, object>, 'request'>,
  message: Request,
): Buffer {
  try {
    return Buffer.from(request.encode(message));
  } catch (cause) {
    const why = messageOf(cause);
    throw new KvError(`a field has a value of the wrong type: ${why}`, {
      code: 'KV_INVALID',
      outcome: 'notApplied',
      cause,
    });
  }
}

export interface CallOptions {
  /** Milliseconds since 1970: how long the caller waits. */
  readonly deadline: number;
  /**
   * The time that the node has for its answer, which may take longer on the way. Absent: all until the
   * deadline.
   */
  readonly attemptMs?: number;
  readonly signal?: AbortSignal | undefined;
}

/** One attempt at one endpoint. Rejects with KvError, also when the client is closed meanwhile. */
export function callUnary<Request extends object, Reply extends object>(
  connections: Connections,
  called: Call<Request, Reply>,
  request: Request,
  { endpoint, deadline, attemptMs = Infinity, signal }: CallOptions & { readonly endpoint: string },
): Promise<Reply> {
  return new Promise((resolve, reject) => {
    if (signal?.aborted === true) throw cancelledError('notApplied');
    checkDeadline(deadline);
    const { closed } = connections;
    const connection = connections.to(endpoint);
    const bytes = encodeRequest(called, request);
    const leftMs = Math.max(0, deadline - Date.now());
    // The node's time runs from the headers on, so it must include the upload.
    const uploadMs = 1000 * Math.floor(bytes.byteLength / uploadBytesPerSecondMin);
    const timeoutMs = Math.min(attemptMs + uploadMs, leftMs);
    let reply: Buffer | undefined;
    const headers = {
      ':path': called.path,
      'grpc-timeout': formatTimeout(timeoutMs),
      ...connections.headers,
    };
    const call = new GrpcCall(connection, headers, {
      onMessage: (message) => {
        reply = message;
      },
      onEnd: (end) => {
        stop();
        const isSuccess = end.kind === 'status' && end.status['grpc-status'] === '0';
        try {
          if (!isSuccess || reply === undefined) throw errorOfEnd(end, endpoint);
          // A copy: what the reply decodes to would keep all alive that came with it.
          resolve(fillDefaults(called.reply.decode(Buffer.from(reply))));
        } catch (error) {
          reject(error instanceof KvError ? error : unreadable(endpoint, error));
        }
      },
    });
    const giveUp = (error: KvError): void => {
      stop();
      call.cancel();
      reject(error);
    };
    const onAbort = (): void => {
      giveUp(cancelledError('unknown'));
    };
    const onClose = (): void => {
      giveUp(closedError('unknown'));
    };
    const timer = setTimeout(() => {
      giveUp(silentError(endpoint));
    }, leftMs);
    const stopSilence = connection.onSilence(timeoutMs + graceMs, () => {
      giveUp(silentError(endpoint, { unreachable: true }));
    });
    const stop = (): void => {
      clearTimeout(timer);
      stopSilence();
      stopWatching(signal, onAbort);
      stopWatching(closed, onClose);
    };
    watchAbort(signal, onAbort);
    watchAbort(closed, onClose);
    call.finish(bytes);
  });
}
