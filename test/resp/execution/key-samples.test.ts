/** Checks that each path of a request counts its keys exactly once for `quorate kv hot`. */
import { expect } from 'chai';
import { BatchService } from '../../../src/api/services/batch-service.js';
import { KvService } from '../../../src/api/services/kv-service.js';
import { defaultLimits } from '../../../src/config/limits.js';
import { KeySampler, loadWindowMs } from '../../../src/observe/key-sampler.js';
import { createCommandMethod } from '../../../src/resp/execution/command-service.js';
import { Deadlines } from '../../../src/router/calls/deadlines.js';
import { Call } from '../../../src/shard/base/call.js';
import { rpc } from '../../../src/wire/rpc.js';
import { ManualClock } from '../../support/manual-clock.js';
import { createTestContext, notTested } from '../support/command-context.js';
import { forwardTo } from '../support/forwarding-redis.js';
import { ShardRedis } from '../support/shard-redis.js';

/** Each case has a pipeline, and the reads and writes that it must add to each key. */
const cases: readonly (readonly [commands: string, counts: Record<string, string>])[] = [
  ['SET a 1', { a: '0r 1w' }],
  ['GET a', { a: '1r 0w' }],
  ['INCR a|INCR a|INCR a', { a: '0r 3w' }],
  ['MSET a 1 b 2', { a: '0r 1w', b: '0r 1w' }],
  ['MGET a b', { a: '1r 0w', b: '1r 0w' }],
  ['SADD s x|SUNIONSTORE t s', { s: '1r 1w', t: '0r 1w' }],
  ['RPUSH l x|BLPOP l 1', { l: '0r 2w' }],
  ['WATCH a|MULTI|GET a|INCR b|EXEC', { a: '2r 0w', b: '0r 1w' }],
  ["EVAL redis.call('GET','a');redis.call('INCR','b') 1 a", { a: '1r 0w', b: '0r 1w' }],
  ["EVAL_RO redis.call('GET','a') 1 a", { a: '1r 0w' }],
  ['PING|SPUBLISH channel x', {}],
  ["SELECT 3|GET a|EVAL redis.call('INCR','a') 0|SELECT 0", { '{redis.db3}a': '1r 1w' }],
];

describe('the keys that requests add to the sampler', () => {
  const clock = new ManualClock();
  const keySampler = new KeySampler({ clock, findShard: () => 1, keyBytesMax: 100 });
  const context = { keySampler, plainOrder: 'connection' } as const;
  let leader: ShardRedis;
  let entry: ShardRedis;

  function takeCounts(): Record<string, string> {
    clock.jump(loadWindowMs);
    const entries = keySampler
      .readRates()
      .keys.map(({ key, readsPerSecond, writesPerSecond }): [string, string] => [
        key.toString(),
        `${10 * readsPerSecond}r ${10 * writesPerSecond}w`,
      ]);
    return Object.fromEntries(entries);
  }

  before(async () => {
    ({ leader, entry } = await forwardTo(await ShardRedis.open(context), context, context));
  });
  after(() => Promise.all([entry.close(), leader.close()]));

  for (const place of ['the leader', 'a node that forwards'])
    it(`count each Redis command once at ${place}`, async () => {
      const redis = (place === 'the leader' ? leader : entry).client();
      for (const [commands, counts] of cases) {
        const replies = await redis.askAll(commands.split('|'));
        expect(takeCounts(), `${commands}: ${JSON.stringify(replies)}`).to.deep.equal(counts);
      }
    });

  it('count each gRPC operation once, unless another node has forwarded it', async () => {
    const { router, jobs, served } = leader;
    const options = { router, keySampler, limits: defaultLimits, clock: served.clock };
    const batches = new BatchService({ ...options, deadlines: new Deadlines(served.clock) });
    const host = { ...createTestContext(), ...options, jobs, onDenied: notTested };
    const methods = new Map([
      ...new KvService(options).unaryMethods,
      [rpc.batch.path, batches.handleUnaryBatch],
      [rpc.command.path, createCommandMethod(host)],
    ]);
    const key = Buffer.from('k');
    const put = { key, value: key };
    const txn = { compare: [{ key, exists: true }], then: [{ put }], else: [{ get: { key } }] };
    const commands = [{ words: [Buffer.from('STRLEN'), key] }];
    for (const [{ path }, request, counts] of [
      [rpc.put, rpc.put.request.encode(put), '0r 1w'],
      [rpc.get, rpc.get.request.encode({ key }), '1r 0w'],
      [rpc.txn, rpc.txn.request.encode(txn), '1r 1w'],
      [rpc.batch, rpc.batch.request.encode({ operations: [{ put }, { get: { key } }] }), '1r 1w'],
      [rpc.command, rpc.command.request.encode({ commands }), '1r 0w'],
    ] as const)
      for (const forwarded of [false, true]) {
        const call = Object.assign(new Call(), { forwarded });
        const error = await new Promise((resolve) => methods.get(path)?.(request, call, resolve));
        expect(error).to.equal(undefined);
        expect(takeCounts(), path).to.deep.equal(forwarded ? {} : { k: counts });
      }
  });
});
