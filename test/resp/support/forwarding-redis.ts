/** A Redis port that forwards every request to a leader, over a link whose faults the test chooses. */
import { BatchService } from '../../../src/api/services/batch-service.js';
import { KvService } from '../../../src/api/services/kv-service.js';
import { ClusterFeatures } from '../../../src/config/level.js';
import { defaultLimits as limits } from '../../../src/config/limits.js';
import { createCommandMethod } from '../../../src/resp/execution/command-service.js';
import { PubSubBroker, type Message } from '../../../src/resp/pubsub/broker.js';
import { Deadlines } from '../../../src/router/calls/deadlines.js';
import { connectionLostError } from '../../../src/router/forwarding/forwarder.js';
import type { ReplyMemory } from '../../../src/router/memory/reply-memory.js';
import type { UnaryDone, UnaryMethods } from '../../../src/router/calls/unary.js';
import { Call } from '../../../src/shard/base/call.js';
import { rpc } from '../../../src/wire/rpc.js';
import { createTestContext, type TestContext } from './command-context.js';
import { ShardRedis } from './shard-redis.js';

/** Decides the fate of one forwarded request. `send` passes it, or another in its place, to the leader. */
export type Link = (
  send: (onReply: UnaryDone, request?: Uint8Array) => void,
  done: UnaryDone,
) => void;

export const breakConnection = (done: UnaryDone): void => {
  done(connectionLostError('leader', new Error('reset')), undefined);
};
export const deliver: Link = (send, done) => {
  send(done);
};
export const loseReply: Link = (send, done) => {
  send(() => {
    breakConnection(done);
  });
};
export const loseRequest: Link = (_, done) => {
  breakConnection(done);
};

export interface ForwardingRedis {
  readonly leader: ShardRedis;
  readonly entry: ShardRedis;
  /** The fates of the next forwarded requests. Later ones are delivered. */
  readonly links: Link[];
  readonly requests: Uint8Array[];
}

function createMethods(
  { router, jobs, served }: ShardRedis,
  context: Partial<TestContext>,
): UnaryMethods {
  const { clock } = served;
  const batches = new BatchService({ router, limits, clock, deadlines: new Deadlines(clock) });
  const command = createCommandMethod({
    ...createTestContext(context),
    router,
    jobs,
    limits,
    onDenied: () => undefined,
    features: new ClusterFeatures(() => served.level),
  });
  return new Map([
    ...new KvService({ router, limits, clock }).unaryMethods,
    [rpc.batch.path, batches.handleUnaryBatch],
    [rpc.command.path, command],
  ]);
}

export async function openForwardingRedis(
  onPublish: (message: Message) => void = () => undefined,
  leaderMemory?: ReplyMemory,
): Promise<ForwardingRedis> {
  const leader = await ShardRedis.open();
  const broker = new PubSubBroker(onPublish);
  return forwardTo(leader, { broker, ...(leaderMemory && { replyMemory: leaderMemory }) }, {});
}

/** Opens a port that forwards to `leader`, which executes the requests in `leaderContext`. */
export async function forwardTo(
  leader: ShardRedis,
  leaderContext: Partial<TestContext>,
  entryContext: Partial<TestContext>,
): Promise<ForwardingRedis> {
  const methods = createMethods(leader, leaderContext);
  const links: Link[] = [];
  const requests: Uint8Array[] = [];
  const shard = { bestNode: 2, learnLeader: () => undefined, avoid: () => undefined };
  const entry = await ShardRedis.open(entryContext, {
    findRoute: () => ({ kind: 'remote', shard }),
    findAddress: () => 'leader',
    forwarder: {
      forward: ({ path, request: head, tail }, done) => {
        const request = tail === undefined ? head : Buffer.concat([head, tail]);
        requests.push(request);
        (links.shift() ?? deliver)((onReply, sent = request) => {
          methods.get(path)?.(sent, Object.assign(new Call(), { forwarded: true }), onReply);
        }, done);
      },
    },
  });
  return { leader, entry, links, requests };
}
