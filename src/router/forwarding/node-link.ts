/** The client for admin RPCs to other nodes. It shares its connections with forwarded requests. */
import type {
  ChangeClusterReply,
  ChangeClusterRequest,
  DiscoverReply,
  JoinReply,
  JoinRequest,
  StandbyDetailsReply,
  TopologyReply,
} from '../../../proto/messages.js';
import type { RpcMethod } from '../../../proto/rpc-method.js';
import { KvError } from '../../runtime/errors.js';
import type { Clock } from '../../runtime/clock.js';
import { runTimedCall } from '../calls/timed-call.js';
import type { Destination, RpcForwarder } from './forwarder.js';
import { toKvError } from '../../wire/status.js';
import { rpc, type RpcOptions } from '../../wire/rpc.js';

const defaultTimeoutMs = 2000;

/**
 * Sends admin RPCs without retrying. Every method rejects with KvError. `call` sends any RPC, and
 * the named methods exist only for components whose tests replace the link.
 */
export class NodeLink {
  private readonly forwarder: Pick<RpcForwarder, 'forward'>;
  private readonly clock: Clock;

  constructor(forwarder: Pick<RpcForwarder, 'forward'>, clock: Clock) {
    this.forwarder = forwarder;
    this.clock = clock;
  }

  discover(address: string): Promise<DiscoverReply> {
    return this.call({ node: undefined, address }, rpc.discover, {});
  }

  join(address: string, request: JoinRequest): Promise<JoinReply> {
    return this.call({ node: undefined, address }, rpc.join, request);
  }

  changeCluster(to: Destination, request: ChangeClusterRequest): Promise<ChangeClusterReply> {
    return this.call(to, rpc.changeCluster, request);
  }

  getStandbyDetails(to: Destination): Promise<StandbyDetailsReply> {
    return this.call(to, rpc.getStandbyDetails, {});
  }

  /** Fetches the topology. The reply omits the document if the peer's version is `knownVersion`. */
  getTopology(to: Destination, knownVersion = 0, knownDigest = 0): Promise<TopologyReply> {
    return this.call(to, rpc.getTopology, { knownVersion, knownDigest });
  }

  /** Sends an RPC, and waits for its reply for `withinMs`, or else for the timeout of its row. */
  call<Q extends object, R extends object>(
    { node, address }: Destination,
    method: RpcMethod<Q, R> & Partial<RpcOptions>,
    message: Q,
    { withinMs = method.timeoutMs ?? defaultTimeoutMs }: { readonly withinMs?: number } = {},
  ): Promise<R> {
    const { path, request, reply, asOrigin = false } = method;
    // The call needs a local timer, because a connection to a partitioned node can take minutes to fail.
    const createError = (): KvError => {
      const text = `node at ${address}: no answer within ${Math.round(withinMs)} ms`;
      return new KvError(text, { code: 'KV_DEADLINE', outcome: 'unknown' });
    };
    return runTimedCall(this.clock, { timeoutMs: withinMs, createError }, (call, done) => {
      const sent = { node, address, path, request: request.encode(message), call, asOrigin };
      this.forwarder.forward(sent, (error, answer) => {
        try {
          done(error, error ? undefined : reply.decode(answer ?? new Uint8Array()));
        } catch (malformed) {
          done(toKvError(malformed), undefined);
        }
      });
    });
  }
}
