import { expect } from 'chai';
import { unreachableError } from '../../../src/router/forwarding/forwarder.js';
import type { UnaryDone } from '../../../src/router/calls/unary.js';
import { rpc } from '../../../src/wire/rpc.js';
import { ShardRedis } from '../support/shard-redis.js';

const commands = [
  'BLPOP a 4',
  'BLPOP a b 4',
  'BLMOVE a b LEFT LEFT 4',
  'BZMPOP 4 1 a MIN',
  'XREAD BLOCK 4000 STREAMS a 0',
  'XREAD BLOCK 4000 STREAMS a b 0 0',
];

describe('the timeout of a blocking command', () => {
  let redis: ShardRedis;
  afterEach(() => redis.close());

  for (const command of commands)
    it(`D253: of ${command} keeps running while the leader moves to another node, and then to this one`, async () => {
      const sent: { readonly waitMs: number | undefined; readonly done: UnaryDone }[] = [];
      const shard = { bestNode: 2, learnLeader: () => undefined, avoid: () => undefined };
      redis = await ShardRedis.open(
        { plainOrder: 'connection' },
        {
          findRoute: () =>
            sent.length < 2
              ? { kind: 'remote', shard }
              : { kind: 'local', shard: redis.served.shard },
          findAddress: () => 'leader',
          forwarder: {
            forward: ({ request }, done) => {
              sent.push({ waitMs: rpc.command.request.decode(request).waitMs, done });
            },
          },
        },
      );
      const { served } = redis;
      const replies: unknown[] = [];
      void redis
        .client()
        .ask(command)
        .then((reply) => replies.push(reply));
      for (const n of [0, 1]) {
        await served.until('a forwarded command', () => sent.length > n);
        await served.pass(1000);
        sent[n]?.done(unreachableError('leader', 'it is shutting down'), undefined);
        await served.pass(500);
      }
      expect(sent[1]?.waitMs).to.be.within(2500, 3000);
      await served.pass(900);
      expect(replies).to.deep.equal([]);
      await served.pass(200);
      await served.until('the timeout', () => replies.length > 0);
      expect(replies).to.deep.equal([null]);
    });
});
