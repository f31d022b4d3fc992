/** Starts real clusters with `auto` as their number of shards. */
import { expect } from 'chai';
import { join } from 'node:path';
import { Redis } from 'ioredis';
import { QuorateClient } from '../../../src/client/index.js';
import { isUnfinished } from '../../../src/overview/slot-moves.js';
import { processClock } from '../../../src/runtime/clock.js';
import { pollUntil } from '../../../src/runtime/retry.js';
import { slotCount } from '../../../src/slots/slot.js';
import { chooseSize, isFullSize, itAtFullSize } from '../../support/cases.js';
import { startLoadForEach, type BackgroundLoad } from '../support/background-load.js';
import { bytes, text } from '../support/fixture.js';
import { prefixOf } from '../support/migrating.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';
import { SeedNodes } from '../support/seed-nodes.js';

/** The slow ticks keep a busy machine from causing an election. */
const commonFlags = argv`--tick-ms 150 --memory-mib 1024`;
const plainPortOffset = 4;

/**
 * A split costs in proportion to the slots that it moves, and takes them from the end until it has
 * half of the bytes. The small size therefore spreads its keys over the last slots, with these tags.
 */
function listTags(): readonly string[] {
  return isFullSize ? [] : Array.from({ length: 48 }, (_, n) => prefixOf(slotCount - 1 - 8 * n));
}

/** Starts a load whose steps check their own replies. */
function startLoad(
  client: QuorateClient,
  connections: readonly Redis[],
  tags: readonly string[],
): BackgroundLoad {
  const listKeys = (prefix: string): string[] =>
    Array.from({ length: 8 }, (_, at) => `${tags[6 * at] ?? ''}${prefix}-${at}`);
  const useGrpc = async (turn: number): Promise<void> => {
    for (const key of listKeys('grpc').map(bytes)) {
      await client.increment({ key, delta: 1 });
      expect(text((await client.get({ key })).kv?.value)).to.equal(String(turn));
    }
  };
  const useRedis = connections.map((redis, node) => async (turn: number): Promise<void> => {
    const keys = listKeys(`redis-${node}`);
    const counts = await Promise.all(keys.map((key) => redis.hincrby(`hash-${key}`, 'count', 1)));
    expect(counts).to.deep.equal(keys.map(() => turn));
    await redis.mset(new Map(keys.map((key) => [key, turn])));
    expect(await redis.mget(keys)).to.deep.equal(keys.map(() => String(turn)));
  });
  const perSecond = chooseSize({ small: 6, full: 20 });
  return startLoadForEach([useGrpc, ...useRedis], perSecond, (step, turn) => step(turn + 1));
}

describe('a cluster whose number of shards is auto', function () {
  this.timeout(600_000);
  const cleanUps: (() => unknown)[] = [];

  afterEach(async () => {
    for (const cleanUp of cleanUps.splice(0).reverse()) await cleanUp();
  });

  async function createNodes(clusterId: string, count: number): Promise<SeedNodes> {
    const nodes = new SeedNodes(clusterId);
    cleanUps.push(() => nodes.close());
    await nodes.choosePorts(count);
    return nodes;
  }

  it('starts with one, and splits for a new node and for more data without a failed request', async () => {
    const nodes = await createNodes('prod', 4);
    const start = (node: number): void => {
      const redis = argv`--redis-plain-address ${nodes.address(node, plainPortOffset)}`;
      nodes.start(
        node,
        argv`${nodes.seeds(3)} --bootstrap --bootstrap-shards auto ${redis} ${commonFlags}`,
      );
    };
    const seeds = [0, 1, 2];
    seeds.forEach(start);
    await nodes.ready(...seeds);
    const endpoints = seeds.map((node) => nodes.address(node));
    const client = new QuorateClient({ endpoints, timeoutMs: 30_000 });
    const connections = seeds.map(
      (node) =>
        new Redis(`redis://${nodes.address(node, plainPortOffset)}`, { retryStrategy: () => null }),
    );
    const tags = listTags();
    for (const tag of tags) await client.put({ key: bytes(tag), value: Buffer.alloc(8192, 'v') });
    const load = startLoad(client, connections, tags);
    cleanUps.push(() => {
      load.abort();
      client.close();
      for (const redis of connections) redis.disconnect();
    });
    const waitForShards = async (count: number): Promise<void> => {
      const isReached = async (): Promise<boolean> => {
        load.throwIfFailed();
        const { shards, migrations } = await client.topology();
        return shards.length === count && !migrations.some(isUnfinished);
      };
      await pollUntil(processClock, { intervalMs: 200, timeoutMs: 240_000 }, isReached);
      expect(await isReached(), JSON.stringify((await client.topology()).operations)).to.equal(
        true,
      );
    };
    // These settings only shrink a size and a waiting time, and ignore how full this machine's disk is.
    for (const [name, value] of Object.entries({
      shardMibMax: 1,
      spreadAfterMs: 1000,
      diskPercentMax: 100,
    }))
      await client.changeCluster({ kind: 'setSetting', name, value });
    expect((await client.topology()).shards).to.have.length(1);

    start(3);
    await waitForShards(2);
    expect((await client.topology()).shards.flatMap((shard) => shard.nodes)).to.include(4);

    // Two of these values share a shard, which then exceeds the limit.
    const value = Buffer.alloc(600 * 1024, 'v');
    const keys = chooseSize({
      small: [slotCount - 2, slotCount - 130].map(prefixOf),
      full: ['a', 'b', 'c'],
    }).map(bytes);
    for (const key of keys) await client.put({ key, value });
    await waitForShards(3);

    // Each step runs once more, so that it also sees the final layout.
    await load.waitForSteps();
    await load.stop();
    for (const key of keys) expect((await client.get({ key })).kv?.value).to.deep.equal(value);
    await new QuorateCommand(endpoints).expect('cluster check', 0, /^ok: 3 shards, 9 replicas/m);
  });

  itAtFullSize(
    'counts the instances in cluster init, and can repeat an init or a restore',
    async () => {
      const [source, target] = [await createNodes('source', 1), await createNodes('target', 1)];
      const members = `1=${source.address(0, 1)}/${source.address(0)}`;
      const sourceFlags = argv`--node-id 1 --initial-cluster ${members} ${commonFlags}`;
      source.start(0, argv`${sourceFlags} --instances 2`);
      target.start(0, argv`${target.seeds(1)} ${commonFlags}`);
      for (const nodes of [source, target]) await nodes.logs(0, /"serving"/);
      const [atSource, atTarget] = [
        new QuorateCommand([source.address(0)]),
        new QuorateCommand([target.address(0)]),
      ];
      const init = 'cluster init --shards auto --replicas 1';
      expect(await atSource.json(init))
        .to.have.property('shards')
        .with.length(2);
      expect(await atSource.json(init))
        .to.have.property('shards')
        .with.length(2);
      await atSource.expect('cluster init --shards auto --replicas 2', 1, /exists already/);

      // The backup starts after the second instance has received its shard.
      await source.until(0, /^1,2$/, async () => {
        const { groups, operations } = (await atSource.json('cluster status')) as {
          groups: { nodes: number[] }[];
          operations: unknown[];
        };
        return operations.length > 0
          ? 'moving'
          : groups
              .slice(1)
              .flatMap(({ nodes }) => nodes)
              .sort((a, b) => a - b)
              .join();
      });
      const backups = join(source.directory, 'backups');
      await atSource.json('put greeting hello');
      await atSource.json(argv`backup create ${backups}`);
      await source.processes.stop(0, 'SIGTERM');
      const restore = argv`backup restore ${backups} --shards auto --replicas 1`;
      await atTarget.json(restore);
      await atTarget.json(restore);
      await atTarget.expect('cluster check', 0, /^ok: 1 shard, 1 replica, 1 key/m);
    },
  );
});
