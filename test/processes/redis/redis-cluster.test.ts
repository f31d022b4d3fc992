import { createServer } from 'node:net';
import { once } from 'node:events';
import { expect } from 'chai';
import { Cluster, type Redis } from 'ioredis';
import { RedisClient, type RedisValue } from '../../support/redis-client.js';
import { withCluster } from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';

const portOf = (address = ''): number => Number(address.split(':').at(-1));

async function askOnce(port: number, command: string): Promise<RedisValue> {
  const client = new RedisClient(port);
  try {
    return await client.ask(command);
  } finally {
    client.close();
  }
}

describe('the Redis Cluster port', function () {
  this.timeout(60_000);

  it('redirects each command to the leader of its slot, while the non-cluster Redis port serves every slot without redirects', () =>
    withCluster({ nodes: 3, shards: 4, redis: true }, async ({ cluster }) => {
      const [first] = cluster.nodes;
      const own = portOf(first?.redisAddress);
      // Nodes learn each other's Redis addresses only after they have started serving.
      await cluster.waitFor('every node leads', 30_000, async () =>
        String(await askOnce(own, 'CLUSTER INFO')).includes('cluster_size:3'),
      );
      const places = new Set<number>();
      for (let n = 0; n < 30; n++) {
        const reply = await askOnce(own, `SET key-${n} ${n}`);
        const moved = /^-MOVED \d+ (127\.0\.0\.1:\d+)$/.exec(String(reply))?.[1];
        const port = moved === undefined ? own : portOf(moved);
        places.add(port);
        expect(await askOnce(port, `SET key-${n} ${n}`)).to.equal('OK');
        expect(await askOnce(portOf(first?.redisPlainAddress), `GET key-${n}`)).to.equal(`${n}`);
      }
      const ports = cluster.nodes.map(({ redisAddress }) => portOf(redisAddress));
      expect([...places].sort()).to.deep.equal(ports.toSorted());
      const counted = await Promise.all(ports.map((port) => askOnce(port, 'DBSIZE')));
      expect(counted.reduce<number>((sum, count) => sum + Number(count), 0)).to.equal(30);
      expect(await askOnce(portOf(first?.redisPlainAddress), 'CLUSTER INFO')).to.equal(
        '-ERR This instance has cluster support disabled',
      );
    }));

  it('D912, D913: lets ioredis list and flush all keys, although leaders move and a node restarts between its calls', () =>
    withCluster(
      { nodes: 3, shards: 3, redis: true, flags: { 'redis-flush': 'true' } },
      async ({ cluster }) => {
        const quorate = new QuorateCommand(cluster.endpoints);
        const ports = cluster.nodes.map(({ redisAddress }) => portOf(redisAddress));
        const moveLeaders = async (to: number): Promise<void> => {
          for (const shard of [1, 2, 3])
            await quorate.expect(`shard transfer-leader ${shard} --to ${to}`, 0, /./);
        };
        await cluster.waitFor('every node leads', 30_000, async () =>
          String(await askOnce(ports[0] ?? 0, 'CLUSTER INFO')).includes('cluster_size:3'),
        );
        const redis = new Cluster([{ host: '127.0.0.1', port: ports[0] }], {
          // The client keeps a connection, and so its slot map, while that node restarts.
          clusterNodeRetryStrategy: () => 50,
          redisOptions: { maxRetriesPerRequest: null },
        });
        try {
          const names = Array.from({ length: 60 }, (_, n) => `key-${n}`);
          await Promise.all(names.map((name) => redis.set(name, 1)));
          const masters = redis.nodes('master');
          const [scanned, listed] = [new Set<string>(), new Set<string>()];
          /** Yields each master at a moment when it leads no shard. */
          async function* visitMasters(): AsyncGenerator<Redis> {
            for (const master of masters) {
              await moveLeaders(master.options.port === ports[0] ? 2 : 1);
              yield master;
            }
          }
          await cluster.terminate(3);
          cluster.startNode(3);
          await cluster.waitUntilReady(30_000);
          for await (const master of visitMasters()) {
            for await (const page of master.scanStream())
              for (const name of page as string[]) scanned.add(name);
            for (const name of await master.keys('*')) listed.add(name);
          }
          expect([...scanned]).to.have.members(names);
          expect([...listed]).to.have.members(names);
          for await (const master of visitMasters()) await master.flushall();
          expect(await askOnce(portOf(cluster.node(1).redisPlainAddress), 'DBSIZE')).to.equal(0);
        } finally {
          redis.disconnect();
        }
      },
    ));

  it('may be disabled on some nodes: the other nodes then forward commands to them, and cluster check lists them', () =>
    withCluster({ nodes: 3, shards: 3, redis: true }, async ({ cluster }) => {
      const quorate = new QuorateCommand(cluster.endpoints);
      const { out } = await quorate.expect('cluster check', 0, /^ok: 3 shards/);
      expect(out).not.to.contain('Redis');
      await cluster.terminate(3);
      cluster.startNode(3, {}, { QUORATE_REDIS_ADDRESS: 'off' });
      await cluster.waitUntilReady(30_000);
      await quorate.expect('shard transfer-leader 1 --to 3', 0, /./);
      const [first] = cluster.nodes;
      // The slot of k2 is 449, in shard 1.
      expect(await askOnce(portOf(first?.redisAddress), 'SET k2 1')).to.equal('OK');
      const checked =
        /^! node 3 has no port for Redis clients[^\n]*--redis-address[^\n]*\nok: 3 shards/;
      await quorate.expect('cluster check', 0, checked);
    }));

  it('defaults to the gRPC client port minus 21, and the node starts without a Redis Cluster port if that one is taken', () =>
    withCluster({ nodes: 1 }, async ({ cluster }) => {
      const port = portOf(cluster.node(1).clientAddress) - 21;
      const restart = async (): Promise<void> => {
        await cluster.terminate(1);
        const announced = { QUORATE_REDIS_ANNOUNCE: 'localhost:6379' };
        cluster.startNode(1, {}, { QUORATE_REDIS_ADDRESS: '', ...announced });
        await cluster.waitUntilReady(30_000);
      };
      const other = createServer().listen(port, '127.0.0.1');
      await once(other, 'listening');
      await restart();
      expect(cluster.logTail(1, 30)).to.match(/127\.0\.0\.1:\d+ is in use.*--redis-address/);
      other.close();
      await once(other, 'close');
      await restart();
      expect(await askOnce(port, 'SET a 1')).to.equal('OK');
      expect(await askOnce(port, 'CLUSTER NODES')).to.contain(' localhost:6379@0 myself,master');
    }));
});
