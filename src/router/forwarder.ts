/**
 * Passes a unary call on to the node that leads: the request's bytes as they came, one hop (rule
 * D41), with the time that is left. One HTTP/2 connection to each node, and others for blocking commands.
 *
 * It never sends twice: when the connection breaks after the bytes may have left, a write's outcome
 * is unknown (rule D04).
 */
import type { Dial } from '../../proto/dial.js';
import { KvError, messageOf } from '../errors.js';
import type { Clock } from '../observe/clock.js';
import { GrpcCall, type CallEnd } from '../wire/grpc-call.js';
import { NodeConnections } from '../wire/node-connections.js';
import { statusToError } from '../wire/status.js';
import { clusterHeader } from './cluster-guard.js';
import { formatTimeout } from '../wire/grpc-frame.js';
import { forwardedHeader, type CallContext, type UnaryDone } from './unary.js';

export interface ForwardRequest {
  /** host:port of the leader's client address. */
  readonly address: string;
  /** "/quorate.v1.KV/Put". */
  readonly path: string;
  readonly request: Uint8Array;
  readonly call: CallContext;
  /** This node asks for itself: the asked node may forward the request once. */
  readonly asOrigin?: boolean;
  readonly blocking?: BlockingControl | undefined;
}

/** Marks a request that the leader may keep for seconds, such as BLPOP. */
export interface BlockingControl {
  /** Aborted when the client stops waiting. The call still ends with the leader's answer. */
  readonly signal: AbortSignal;
  /** Encodes the request, for the same path, that asks the leader to answer now. */
  readonly encodeUnblockRequest: () => Uint8Array;
}

/** Connections that carry only blocking requests, and the number of those. */
interface BlockingPool {
  readonly connections: NodeConnections;
  calls: number;
}

/** A node serves 1,024 calls on a connection, and `node:http2` queues the rest behind them. */
const poolCallsMax = 1000;

/** Calls from this node to the client ports of others. */
export interface RpcForwarder {
  /** Calls `done` exactly once, with the reply's bytes or the other's error, or a KvError of ours. */
  forward(request: ForwardRequest, done: UnaryDone): void;
  /** Calls of others that were passed on, since the start. */
  readonly forwarded: number;
  /** This node's cluster, for the node that is called: it may be one of another cluster by now. */
  cluster?: () => string;
  close(): void;
}

export class Forwarder implements RpcForwarder {
  private readonly connections: NodeConnections;
  private readonly blockingPools: BlockingPool[] = [];
  private readonly newConnections: () => NodeConnections;
  private readonly clock: Clock;
  private closed = false;
  forwarded = 0;
  cluster = (): string => '';

  constructor(clock: Clock, dial?: Dial) {
    this.clock = clock;
    this.newConnections = () => new NodeConnections((ms, fire) => clock.after(ms, fire), dial);
    this.connections = this.newConnections();
  }

  forward(request: ForwardRequest, done: UnaryDone): void {
    if (request.blocking === undefined) this.send(this.connections, request, done);
    else this.sendBlocking(request, request.blocking, done);
  }

  private sendBlocking(
    request: ForwardRequest,
    { signal, encodeUnblockRequest }: BlockingControl,
    done: UnaryDone,
  ): void {
    const pool = this.findFreePool();
    const end = (): void => {
      const { deadlineMs } = request.call;
      const call = { deadlineMs, forwarded: false, ended: false, mayHaveApplied: false };
      // If this fails, as it does at a leader of release 0.2.0, the wait runs out and its own call reports the outcome.
      this.send(
        this.connections,
        { ...request, request: encodeUnblockRequest(), call },
        () => undefined,
      );
    };
    pool.calls++;
    signal.addEventListener('abort', end);
    this.send(pool.connections, request, (error, reply) => {
      pool.calls--;
      signal.removeEventListener('abort', end);
      done(error, reply);
    });
  }

  /** The limit on Redis clients bounds the number of lanes: each client has one blocking command at most. */
  private findFreePool(): BlockingPool {
    const free = this.blockingPools.find(({ calls }) => calls < poolCallsMax);
    if (free !== undefined) return free;
    const pool = { connections: this.newConnections(), calls: 0 };
    this.blockingPools.push(pool);
    return pool;
  }

  private send(
    connections: NodeConnections,
    { address, path, request, call, asOrigin = false }: ForwardRequest,
    done: UnaryDone,
  ): void {
    const remainingMs = call.deadlineMs - this.clock.monotonicMs();
    const headers = {
      ':path': path,
      'grpc-timeout': formatTimeout(remainingMs),
      [clusterHeader]: this.cluster(),
      ...(asOrigin ? {} : { [forwardedHeader]: '1' }),
    };
    let reply: Uint8Array | undefined;
    let sent: GrpcCall;
    try {
      if (this.closed) throw new Error('this node is stopping');
      sent = new GrpcCall(connections.getConnection(address), headers, {
        onMessage: (message) => {
          reply = message;
        },
        onEnd: (end) => {
          const error = toForwardingError(end, address, reply);
          if (error?.outcome === 'notApplied') call.mayHaveApplied = false;
          done(error, error === undefined ? reply : undefined);
        },
      });
    } catch (cause) {
      done(unreachableError(address, cause), undefined);
      return;
    }
    if (!asOrigin) this.forwarded++;
    // Also when the connection is only being made: it may come up any moment, and a deadline that
    // passes then must not promise that nothing happened.
    call.mayHaveApplied = true;
    sent.finish(request);
  }

  /** What is under way fails, and so does every later call: nothing is connected any more. */
  close(): void {
    this.closed = true;
    this.connections.close();
    for (const { connections } of this.blockingPools) connections.close();
  }
}

/** Undefined: it is a success. */
function toForwardingError(end: CallEnd, address: string, reply: unknown): KvError | undefined {
  if (end.kind === 'broken')
    return end.neverProcessed
      ? unreachableError(address, end.tlsProblem ?? end.cause)
      : connectionLostError(address, end.cause);
  if (end.status['grpc-status'] !== '0') {
    const error = statusToError(end.status, address);
    // The client is right here: it is the leader that has gone from there, or does not know this node.
    if (error.code === 'KV_UNAUTHENTICATED')
      return unreachableError(address, certificateRejectedText);
    return error.code === 'KV_WRONG_CLUSTER' ? unreachableError(address, error) : error;
  }
  return reply === undefined
    ? connectionLostError(address, new Error('the reply has no message'))
    : undefined;
}

const certificateRejectedText =
  'it does not accept the certificate of the node that asks it: see whether that has expired (quorate cluster status)';

function connectionLostError(address: string, cause: Error): KvError {
  const text = `connection to the leader at ${address} broke while a request was under way`;
  return new KvError(`${text}: ${cause.message}`, {
    code: 'KV_UNKNOWN_OUTCOME',
    outcome: 'unknown',
    cause,
  });
}

function unreachableError(address: string, cause: unknown): KvError {
  const detail = messageOf(cause);
  return new KvError(`cannot reach the leader at ${address}: ${detail}`, {
    code: 'KV_UNAVAILABLE',
    outcome: 'notApplied',
    cause,
  });
}
