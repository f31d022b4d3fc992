/**
 * Makes the plain ports of all nodes one Redis server: assembles what a node asks of the others, and
 * serves what they ask of it.
 */
import type { RpcMethod } from '../../../proto/rpc-method.js';
import type { ApiLimits } from '../../config/limits.js';
import type { UnaryMethod, UnaryMethods } from '../../router/unary.js';
import { decodeRequest } from '../../wire/decode-request.js';
import { rpc } from '../../wire/rpc.js';
import { toKvError } from '../../wire/status.js';
import type { PubSubBroker } from '../pubsub/broker.js';
import { clearScriptCache, scriptCache } from '../scripts/script-cache.js';
import type { SentinelGroup } from '../sentinel/sentinel-group.js';
import { PeerCalls, type PeerCallsOptions } from './peer-calls.js';
import { ScriptReplicator } from './script-replicator.js';
import { SubscriptionReplicator } from './subscription-replicator.js';

export interface RedisPeersOptions extends PeerCallsOptions {
  readonly limits: Pick<ApiLimits, 'valueBytesMax'>;
  readonly broker: PubSubBroker;
}

const noSentinel = { sentinelAddress: '', plainAddress: '', servingSinceMs: 0 };

export class RedisPeers {
  readonly calls: PeerCalls;
  readonly scripts: ScriptReplicator;
  /** The Sentinel port sets this, if the node has one. */
  sentinel: SentinelGroup | undefined;
  readonly subscriptions: SubscriptionReplicator;
  /** The handlers of the RPCs that other nodes send. */
  readonly unaryMethods: UnaryMethods;

  constructor(options: RedisPeersOptions) {
    const { broker } = options;
    const calls = new PeerCalls(options);
    this.calls = calls;
    this.scripts = new ScriptReplicator({
      calls,
      cache: { findSource: (hash) => scriptCache.get(hash)?.source, clear: clearScriptCache },
      getScriptBytesMax: () => options.limits.valueBytesMax,
    });
    this.subscriptions = new SubscriptionReplicator(calls, broker);
    this.unaryMethods = new Map([
      serve(rpc.shareScripts, (request) => this.scripts.receive(request)),
      serve(rpc.findScripts, (request) => this.scripts.answerSearch(request)),
      serve(rpc.describeSentinel, () => this.sentinel?.describeSelf() ?? noSentinel),
      serve(rpc.sendSubscriberCounts, (batch) => broker.remote.receive(batch)),
      serve(rpc.checkSubscriberCounts, async (check) => {
        await this.subscriptions.answerCheck(check);
        return {};
      }),
    ]);
  }
}

function serve<Q extends object, R extends object>(
  method: RpcMethod<Q, R>,
  handle: (request: Q) => R | Promise<R>,
): readonly [path: string, UnaryMethod] {
  const answer = async (bytes: Uint8Array): Promise<Uint8Array> =>
    method.reply.encode(await handle(decodeRequest(method, bytes)));
  const unaryMethod: UnaryMethod = (bytes, _, done) => {
    answer(bytes).then(
      (reply) => done(undefined, reply),
      (error: unknown) => done(toKvError(error), undefined),
    );
  };
  return [method.path, unaryMethod];
}
