/**
 * Runs one Topology.Watch stream to one node over a dedicated connection. Clients use it, and so do
 * nodes without a metadata replica. Missed heartbeats reveal a node that is still connected but no
 * longer responds.
 */
import { dialPlain, type Dial } from '../runtime/network/dial.js';
import type { WatchEvent, WatchRequest } from '../../proto/messages.js';
import type { CallEnd } from './grpc-call.js';
import { decodeGrpcMessage } from './grpc-frame.js';
import { startCall, type NodeName } from './identity-check.js';
import { NodeConnection, type StartTimer } from './node-connection.js';
import { rpc } from './rpc.js';

/** The timeout for the first event, which allows for connecting and for a busy node. */
const firstEventTimeoutMs = 5000;
/** The watch ends when no event has arrived for this many heartbeat intervals. */
const missedHeartbeatsMax = 3;

export interface TopologyWatchOptions {
  /** The node's client address, as host:port. */
  readonly endpoint: string;
  /** The node that must be at that address. Without it, any node may serve the watch. */
  readonly expected?: NodeName | undefined;
  readonly request: WatchRequest;
  /** Request headers in addition to the standard gRPC ones. */
  readonly headers?: Readonly<Record<string, string>>;
  readonly startTimer: StartTimer;
  /** Opens the connection. Defaults to plain TCP. */
  readonly dial?: Dial;
  /** Whether the connection keeps the process alive. */
  readonly keepsProcessAlive: boolean;
  /** Called for each event. An exception from this callback ends the watch. */
  readonly onEvent: (event: WatchEvent) => void;
  /** Called once with the reason when the watch ends, unless the caller stopped it. */
  readonly onEnd: (reason: string) => void;
}

/**
 * Starts a watch and returns a function that stops it. A malformed address ends the watch
 * asynchronously, as an unreachable one does.
 */
export function watchTopology(options: TopologyWatchOptions): () => void {
  const { endpoint, startTimer, dial = dialPlain, keepsProcessAlive } = options;
  let connection: NodeConnection | undefined;
  let cancelTimeout = (): void => undefined;
  let hasEnded = false;

  const stop = (): void => {
    hasEnded = true;
    cancelTimeout();
    connection?.destroy();
  };
  const end = (reason: string): void => {
    if (hasEnded) return;
    stop();
    options.onEnd(reason);
  };
  const endAfter = (ms: number, reason = `nothing was heard for ${ms} ms`): void => {
    cancelTimeout();
    cancelTimeout = startTimer(ms, () => {
      end(reason);
    });
  };
  // A malformed or rejected event ends the watch, so that the caller can try another node.
  const onMessage = (message: Buffer): void => {
    if (hasEnded) return;
    try {
      const event = rpc.watchTopology.reply.decode(message);
      endAfter((event.heartbeatMs ?? 0) * missedHeartbeatsMax || firstEventTimeoutMs);
      options.onEvent(event);
    } catch (error) {
      end(`a malformed event: ${String(error)}`);
    }
  };
  const onEnd = (callEnd: CallEnd): void => {
    end(describeEnd(callEnd));
  };

  try {
    // The node's heartbeats take the place of pings.
    connection = new NodeConnection(endpoint, startTimer, dial, {
      keepsProcessAlive,
      checksLiveness: false,
    });
    const headers = { ':path': rpc.watchTopology.path, ...options.headers };
    const call = startCall(connection, options.expected, headers, { onMessage, onEnd });
    call.finish(rpc.watchTopology.request.encode(options.request));
    endAfter(firstEventTimeoutMs);
  } catch (error) {
    endAfter(0, `'${endpoint}' is no address that can be connected to: ${String(error)}`);
  }
  return stop;
}

function describeEnd(end: CallEnd): string {
  if (end.kind === 'broken') return end.tlsProblem ?? end.cause.message;
  const { 'grpc-status': code, 'grpc-message': message = '' } = end.status;
  return `status ${String(code)}: ${decodeGrpcMessage(String(message))}`;
}
