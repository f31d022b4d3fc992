import { expect } from 'chai';
import { createClient } from 'redis';
import { QuorateClient } from '../../../src/client/index.js';
import { slotOf } from '../../../src/slots/slot.js';
import { startCluster, type TestCluster } from '../../../src/testing/index.js';
import { parsePort } from '../../../src/testing/ports.js';
import { RedisClient } from '../../support/redis-client.js';
import { bytes } from '../support/fixture.js';
import { migrate, migrationOf, ownerOf } from '../support/migrating.js';
import { QuorateCommand } from '../support/quorate-command.js';

async function waitFor(what: string, isDone: () => boolean | Promise<boolean>): Promise<void> {
  const deadlineMs = performance.now() + 40_000;
  while (!(await isDone())) {
    if (performance.now() > deadlineMs) throw new Error(`not within 40 s: ${what}`);
    await new Promise((resolve) => setTimeout(resolve, 10));
  }
}

describe('keyspace notifications and client-side caching on three nodes', function () {
  this.timeout(120_000);
  let cluster: TestCluster;
  let grpc: QuorateClient;
  const closers: (() => void)[] = [];

  const addressOf = (node: number): string => cluster.nodes[node - 1]?.redisPlainAddress ?? '';
  const findFollower = async (key: string): Promise<number> =>
    ((await cluster.leaderOf(key)) % 3) + 1;
  const put = (key: string, value: string, ttlMs = 0): Promise<unknown> =>
    grpc.put({ key: bytes(key), value: bytes(value), ttlMs });

  function open(node: number): RedisClient {
    const client = new RedisClient(parsePort(addressOf(node)));
    closers.push(() => client.close());
    return client;
  }

  /** Connects node-redis with its own cache, which has no TTL and so depends on invalidations. */
  async function openCaching(node: number, database = 0) {
    const url = `redis://${addressOf(node)}/${database}`;
    const client = createClient({
      url,
      RESP: 3,
      clientSideCache: { ttl: 0 },
      socket: { reconnectStrategy: false },
    });
    // The tests look at `isReady` instead.
    client.on('error', () => undefined);
    closers.push(() => client.isOpen && client.destroy());
    await client.connect();
    /** Waits until the client has this value in its cache. */
    const expectCached = (key: string, value: string | null): Promise<void> =>
      waitFor(`${key} is cached as ${value}`, async () => {
        await client.get(key);
        const hits = client.clientSideCache?.stats().hitCount ?? 0;
        return (
          (await client.get(key)) === value && client.clientSideCache?.stats().hitCount === hits + 1
        );
      });
    return { client, expectCached };
  }

  before(async () => {
    cluster = await startCluster({ shards: 2, serverOptions: { 'redis-flush': true } });
    grpc = new QuorateClient({ endpoints: cluster.endpoints });
  });
  afterEach(() => {
    for (const close of closers.splice(0)) close();
  });
  after(async () => {
    grpc.close();
    await cluster.close();
  });

  it('D166: every node hears each event once, from Redis, scripts, gRPC and expiry', async () => {
    const writer = open(await findFollower('{n}'));
    const subscribers = [1, 2, 3].map(open);
    for (const each of subscribers) await each.ask('PSUBSCRIBE __keyevent@*');
    expect(await writer.ask('CONFIG SET notify-keyspace-events EA')).to.equal('OK');
    await writer.askAll(['MULTI', 'RPUSH {n}l x', 'LPOP {n}l', 'EXEC']);
    await writer.ask("EVAL redis.call('hset','{n}h','f',1) 0");
    await writer.ask('INCR {n}c');
    await grpc.delete({ key: bytes('{n}c') });
    await put('{n}t', 'v', 50);
    const expected = [
      'rpush {n}l',
      'lpop {n}l',
      'del {n}l',
      'hset {n}h',
      'incrby {n}c',
      'del {n}c',
      'set {n}t',
      'expire {n}t',
      'expired {n}t',
    ];
    for (const each of subscribers) {
      const heard = await Promise.all(expected.map(() => each.reply()));
      expect(heard.map((message) => String(message).replace(/.*@0__:(\w+),/, '$1 '))).to.deep.equal(
        expected,
      );
    }
    await writer.askAll(['SELECT 2', 'SADD s x']);
    for (const each of subscribers) expect(String(await each.reply())).to.match(/@2__:sadd,s$/);
    expect(await open(1).ask('CONFIG GET notify-keyspace-events')).to.include('AE');
    expect(await writer.ask('CONFIG SET notify-keyspace-events ')).to.equal('OK');
    await writer.askAll(['SET off 1', 'PUBLISH __keyevent@0__:end now']);
    for (const each of subscribers) expect(String(await each.reply())).to.match(/end,now$/);
  });

  it('node-redis on a follower sees own, remote and gRPC writes, expiry and a flush', async () => {
    const { client, expectCached } = await openCaching(await findFollower('k'));
    await expectCached('k', null);
    for (const value of ['1', '2', '3']) {
      await client.set('k', value);
      expect(await client.get('k')).to.equal(value);
      await client.append('k', '!');
      expect(await client.get('k')).to.equal(`${value}!`);
    }
    await open(await cluster.leaderOf('k')).ask('SET k remote');
    await expectCached('k', 'remote');
    await put('k', 'grpc');
    await expectCached('k', 'grpc');
    await open(1).ask('PEXPIRE k 300');
    await expectCached('k', null);
    const numbered = await openCaching(await findFollower('{redis.db3}'), 3);
    await numbered.expectCached('k', null);
    await put('{redis.db3}k', 'three');
    await numbered.expectCached('k', 'three');
    expect(await open(1).ask('FLUSHALL')).to.equal('OK');
    await numbered.expectCached('k', null);
  });

  it('D169: node-redis keeps no stale entry while a slot migrates and its leader is killed', async () => {
    const keys = Array.from({ length: 100 }, (_, n) => `{m}${n}`);
    const slot = slotOf(bytes('{m}'));
    const source = await ownerOf(grpc, slot);
    const node = await findFollower('{m}');
    const { client, expectCached } = await openCaching(node);
    let round = 0;
    const writeAndCheck = async (): Promise<void> => {
      round++;
      // The reads race with the writes. Those that fail during an election cache nothing.
      await Promise.all(
        keys.flatMap((key) => [put(key, `${round}`), client.get(key).catch(() => null)]),
      );
      for (const key of keys) await expectCached(key, `${round}`);
    };
    await writeAndCheck();
    const id = await migrate(grpc, { source, target: 3 - source, first: slot, last: slot });
    while ((await migrationOf(grpc, id)).endedMs === 0) await writeAndCheck();
    await writeAndCheck();
    expect(await ownerOf(grpc, slot)).to.equal(3 - source);
    await new QuorateCommand(cluster.endpoints).expect(
      `shard transfer-leader ${3 - source} --to ${(node % 3) + 1}`,
      0,
      /./,
    );
    await waitFor('another node leads', async () => (await cluster.leaderOf('{m}')) !== node);
    const leader = await cluster.leaderOf('{m}');
    await cluster.kill(leader);
    await writeAndCheck();
    await cluster.restart(leader);
    await cluster.waitUntilHealthy();
  });

  it('D169: a node that is cut off disconnects its caching clients, also on the cluster port', async () => {
    const node = await findFollower('p');
    await put('p', 'old');
    const { client, expectCached } = await openCaching(node);
    await expectCached('p', 'old');
    // Sentinel closes the plain connections of such a node anyway, but not this one.
    const raw = new RedisClient(parsePort(cluster.nodes[node - 1]?.redisAddress ?? ''));
    closers.push(() => raw.close());
    expect(await raw.askAll(['HELLO 3', 'CLIENT TRACKING ON BCAST'])).to.include('OK');
    await cluster.partition([node]);
    await waitFor('both are disconnected', () => !client.isReady && raw.socket.readableEnded);
    expect(client.clientSideCache?.size()).to.equal(0);
    await cluster.heal();
  });

  it('a node that shuts down answers the writes of a caching client that it has started', async () => {
    await cluster.waitUntilHealthy();
    const node = await findFollower('count');
    const client = open(node);
    await client.askAll(['HELLO 3', 'CLIENT TRACKING ON']);
    let received = '';
    client.socket.on('data', (chunk: Buffer) => {
      received += chunk.toString();
      // The client always has increments in flight.
      const count = chunk.toString().split(':').length - 1;
      if (client.socket.writable) client.socket.write('INCR count\r\n'.repeat(count));
    });
    client.socket.write('INCR count\r\n'.repeat(100));
    await waitFor('an increment is answered', () => received.includes(':'));
    await cluster.stop(node);
    await waitFor('the connection ends', () => client.socket.readableEnded || client.socket.closed);
    const stored = await open((node % 3) + 1).ask('GET count');
    expect(received.split(':').length - 1).to.equal(Number(stored));
  });
});
