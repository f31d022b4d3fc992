/** Sends one unary RPC as a promise, and converts the ways in which it can fail into KvErrors. */
import type { RpcMethod } from '../../proto/rpc-method.js';
import { formatTimeout } from '../wire/grpc-frame.js';
import { invalid, KvError, messageOf, type Outcome } from '../runtime/errors.js';
import type { CallEnd } from '../wire/grpc-call.js';
import { clusterHeader, startCall, type NodeName } from '../wire/identity-check.js';
import { fillDefaults } from '../wire/own-fields.js';
import { statusToError } from '../wire/status.js';
import { unwatchAbort, watchAbort } from './abort-watch.js';
import { closedError, type Connections } from './connections.js';
import { checkDeadline } from './requests.js';

/**
 * A node counts as unreachable if nothing arrives from it for this long beyond an attempt's
 * timeout.
 */
export const unreachableGraceMs = 1000;
/** A node also counts as unreachable if a call times out after at least this long without a connection. */
const connectMsMax = 500;

/**
 * The slowest upload rate that an attempt's timeout allows for. The connection's liveness check
 * detects a hung node sooner.
 */
const uploadBytesPerSecondMin = 32 * 1024;

/** Returns the error for an RPC that ended without a reply message. */
export function callEndToError(end: CallEnd, endpoint: string): KvError {
  if (end.kind === 'broken') {
    return new KvError(`${endpoint}: ${end.tlsProblem ?? end.cause.message}`, {
      code: end.neverProcessed ? 'KV_UNAVAILABLE' : 'KV_UNKNOWN_OUTCOME',
      outcome: end.neverProcessed ? 'notApplied' : 'unknown',
      unreachable: true,
      tlsFailed: end.tlsProblem !== undefined,
      cause: end.cause,
    });
  }
  if (end.status['grpc-status'] !== '0') return statusToError(end.status, endpoint);
  return new KvError(`${endpoint}: the reply has no message`, {
    code: 'KV_INTERNAL',
    outcome: 'unknown',
  });
}

/**
 * Creates the error for an aborted signal. The outcome is `unknown` if the request may already have
 * been sent.
 */
export function cancelledError(outcome: Outcome): KvError {
  return new KvError("cancelled by the caller's signal", { code: 'KV_CANCELLED', outcome });
}

export function noReplyError(endpoint: string, fields: Partial<KvError['fields']> = {}): KvError {
  return new KvError(`${endpoint}: no answer within the deadline`, {
    code: 'KV_DEADLINE',
    outcome: 'unknown',
    ...fields,
  });
}

/**
 * Returns a KvError unchanged, and wraps anything else as KV_INTERNAL, because it indicates a bug
 * in the client.
 */
export function asKvError(error: unknown): KvError {
  if (error instanceof KvError) return error;
  const text = messageOf(error);
  return new KvError(text, { code: 'KV_INTERNAL', outcome: 'unknown', cause: error });
}

export function undecodableReplyError(endpoint: string, cause: unknown): KvError {
  const reason = messageOf(cause);
  return new KvError(`${endpoint}: the reply cannot be read: ${reason}`, {
    code: 'KV_INTERNAL',
    outcome: 'unknown',
    cause,
  });
}

/** Encodes a request. Throws KV_INVALID if a field has the wrong type. */
export function encodeRequest<Request extends object>(
  { request }: Pick<RpcMethod<Request, object>, 'request'>,
  message: Request,
): Buffer {
  try {
    return Buffer.from(request.encode(message));
  } catch (cause) {
    const reason = messageOf(cause);
    throw invalid(`a field has a value of the wrong type: ${reason}`, { cause });
  }
}

export interface CallOptions {
  /** The time at which the caller stops waiting, in milliseconds since 1970. */
  readonly deadline: number;
  /**
   * The timeout that the node gets for this attempt, excluding transfer time. Defaults to the time
   * left until the deadline.
   */
  readonly attemptMs?: number;
  readonly signal?: AbortSignal | undefined;
}

interface CallTarget {
  readonly endpoint: string;
  /**
   * The node that must serve the call, with the identity of its cluster. By default, the client's
   * routes decide which node must be at the endpoint.
   */
  readonly expected?: (NodeName & { readonly identity: string }) | 'any';
}

/**
 * Makes one attempt at one endpoint. Rejects with KvError, also if the client is closed in the
 * meantime.
 */
export function callUnary<Request extends object, Reply extends object>(
  connections: Connections,
  method: RpcMethod<Request, Reply>,
  request: Request,
  { endpoint, expected, deadline, attemptMs = Infinity, signal }: CallOptions & CallTarget,
): Promise<Reply> {
  return new Promise((resolve, reject) => {
    if (signal?.aborted === true) throw cancelledError('notApplied');
    checkDeadline(deadline);
    const { clock, closed } = connections;
    const connection = connections.getConnection(endpoint);
    const bytes = encodeRequest(method, request);
    const remainingMs = Math.max(0, deadline - clock.wallMs());
    // The node starts its timeout when the headers arrive, so the timeout must include the upload
    // time.
    const uploadMs = 1000 * Math.floor(bytes.byteLength / uploadBytesPerSecondMin);
    const timeoutMs = Math.min(attemptMs + uploadMs, remainingMs);
    let reply: Buffer | undefined;
    const headers = {
      ':path': method.path,
      'grpc-timeout': formatTimeout(timeoutMs),
      ...connections.headers,
      ...(typeof expected === 'object' && { [clusterHeader]: expected.identity }),
    };
    const node =
      expected === 'any' ? undefined : (expected ?? connections.findExpectedNode(endpoint));
    const call = startCall(connection, node, headers, {
      onMessage: (message) => {
        reply = message;
      },
      onEnd: (end) => {
        stop();
        const isSuccess = end.kind === 'status' && end.status['grpc-status'] === '0';
        try {
          if (!isSuccess || reply === undefined) throw callEndToError(end, endpoint);
          // Decode from a copy, because the decoded bytes would otherwise keep the whole receive
          // buffer alive.
          resolve(fillDefaults(method.reply.decode(Buffer.from(reply))));
        } catch (error) {
          reject(error instanceof KvError ? error : undecodableReplyError(endpoint, error));
        }
      },
    });
    const abandon = (error: KvError): void => {
      stop();
      call.cancel();
      reject(error);
    };
    const onAbort = (): void => {
      abandon(cancelledError('unknown'));
    };
    const onClose = (): void => {
      abandon(closedError('unknown'));
    };
    const cancelDeadline = clock.after(remainingMs, () => {
      // An address that drops packets must be avoided even if no call waits for the liveness check.
      const unreachable = !connection.wasConnected && remainingMs >= connectMsMax;
      abandon(noReplyError(endpoint, unreachable ? { unreachable } : {}));
    });
    const silenceMsMax = timeoutMs + unreachableGraceMs;
    const cancelSilenceTimeout = connection.startInactivityTimer(silenceMsMax, () => {
      abandon(noReplyError(endpoint, { unreachable: true }));
    });
    const stop = (): void => {
      cancelDeadline();
      cancelSilenceTimeout();
      unwatchAbort(signal, onAbort);
      unwatchAbort(closed, onClose);
    };
    watchAbort(signal, onAbort);
    watchAbort(closed, onClose);
    call.finish(bytes);
  });
}
