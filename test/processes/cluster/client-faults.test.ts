/** Tests the faults of one client in `quorate/testing`, against real nodes. */
import { expect } from 'chai';
import { Redis } from 'ioredis';
import { once } from 'node:events';
import { Readable } from 'node:stream';
import { serveFaultRequests } from '../../../src/cli/local/fault-protocol.js';
import { connect, type KvConnection } from '../../../src/client/index.js';
import { startCluster, type ClientProxy, type TestCluster } from '../../../src/testing/index.js';
import { rejection } from '../../testing/support/rejection.js';

describe('the proxy of one client in quorate/testing', function () {
  this.timeout(120_000);
  let cluster: TestCluster;
  let proxy: ClientProxy;
  let kv: KvConnection;
  let bystander: KvConnection;

  function connectRedis(): Redis {
    const address = proxy.addressMap[cluster.nodes[1]?.redisPlainAddress ?? ''];
    return new Redis(`redis://${address}`);
  }

  before(async () => {
    cluster = await startCluster({ shards: 3 });
    bystander = connect({ endpoints: cluster.endpoints, timeoutMs: 45_000 });
  });

  beforeEach(async () => {
    proxy = await cluster.proxy();
    const endpoints = cluster.endpoints.slice(0, 1);
    kv = connect({ endpoints, addressMap: proxy.addressMap, timeoutMs: 45_000 });
  });

  afterEach(() => {
    kv.close();
  });

  after(async () => {
    bystander.close();
    await cluster.close();
  });

  it('cuts a client off from every node that it has discovered, and from no other client', async () => {
    const keys = ['a', 'b', 'c'];
    for (const key of [...keys, ...keys]) await kv.put(key, 'before');
    await proxy.isolate();
    const delayed = Promise.all(keys.map((key) => kv.put(key, 'delayed')));
    expect(await rejection(kv.get('a', { timeoutMs: 500 }))).to.match(/KV_DEADLINE/);
    for (const key of keys) expect(await bystander.get(key)).to.equal('before');
    await proxy.heal();
    await delayed;
    for (const key of keys) expect(await bystander.get(key)).to.equal('delayed');
  });

  it('D591: leaves the outcome of an applied write unknown, and passes the replies before it', async () => {
    const redis = connectRedis();
    try {
      await proxy.dropReply('once');
      await kv.put('another', 'v');
      expect(await redis.get('once')).to.equal(null);
      const controller = new AbortController();
      const failure = rejection(kv.put('once', 'v', { signal: controller.signal }));
      await once(redis, 'close');
      expect(await bystander.get('once')).to.equal('v');
      controller.abort();
      expect(await failure).to.include('it may have been applied');
      await proxy.heal();
      expect(await kv.get('once')).to.equal('v');
    } finally {
      redis.disconnect();
    }
  });

  it('shows that the retry of the library writes once, and that of ioredis twice', async () => {
    await proxy.dropReply('counter', { reconnect: true });
    expect(await kv.increment('counter')).to.equal(1);
    await proxy.heal();
    const redis = connectRedis();
    try {
      await redis.rpush('list', 'first');
      await proxy.dropReply('list', { reconnect: true });
      await redis.rpush('list', 'second');
      await proxy.heal();
      expect(await redis.lrange('list', 0, -1)).to.deep.equal(['first', 'second', 'second']);
    } finally {
      redis.disconnect();
    }
  });

  it('reports a fault that had no effect, also in the protocol of quorate dev --faults', async () => {
    const requests = [
      { verb: 'proxy' },
      { verb: 'isolate', proxy: 1 },
      { verb: 'dropReply', proxy: 1, key: 'unwritten' },
      { verb: 'dropReply', proxy: 1, key: 'unwritten' },
      { verb: 'heal', proxy: 1 },
      { verb: 'heal', proxy: 1 },
      { verb: 'heal', proxy: 2 },
    ];
    const replies: Record<string, unknown>[] = [];
    const input = Readable.from(requests.map((request) => `${JSON.stringify(request)}\n`));
    await serveFaultRequests(cluster, input, (line) => {
      replies.push(JSON.parse(line) as Record<string, unknown>);
    });
    expect(replies[1]?.['addressMap']).to.include.keys(...cluster.endpoints);
    expect(replies.slice(2).map(({ error }) => error)).to.deep.equal([
      "isolate: no client has connected through the proxy's addressMap yet",
      undefined,
      'dropReply: the previous call has not dropped its reply yet',
      'heal: dropReply had no effect: no reply has followed a change of its key',
      undefined,
      'no proxy 2: the verb "proxy" opens one',
    ]);
  });

  it('rejects an address map that is malformed', () => {
    expect(() => connect({ addressMap: { 'node-1:7400': '17400' } })).to.throw("got '17400'");
    expect(() => connect({ addressMap: new Map() as never })).to.throw('addressMap');
  });
});
