import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect } from 'chai';
import { Redis } from 'ioredis';
import { slotOf } from '../../../src/slots/slot.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { parsePort } from '../../../src/testing/ports.js';
import { chooseSize, itAtFullSize } from '../../support/cases.js';
import { RedisClient } from '../../support/redis-client.js';
import { bytes, followerOf, startCluster, type RunningCluster } from '../support/fixture.js';
import { ended, migrate } from '../support/migrating.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';
import { warmHosts } from '../support/node-hosts.js';

/** The number of fields that expire at once. */
const massCount = 10_000;
const farMs = 9_000_000_000_000;
const names = Array.from({ length: 2000 }, (_, n) => `field${n}`);

const setFields = (
  redis: Redis,
  key: string,
  atMs: number,
  fields: readonly string[],
): Promise<unknown> =>
  redis.call(
    'HSETEX',
    key,
    'PXAT',
    atMs,
    'FIELDS',
    fields.length,
    ...fields.flatMap((name) => [name, 'v']),
  );

describe('hashes with expiring fields on three nodes', function () {
  this.timeout(120_000 + massCount);
  let source: RunningCluster;
  let target: LocalCluster | undefined;
  let quorate: QuorateCommand;
  let redis: Redis;
  let owner: number;
  let follower: number;
  const clients: Redis[] = [];

  function connect(cluster: LocalCluster, node: number): Redis {
    const client = new Redis(`redis://${cluster.node(node).redisPlainAddress ?? ''}`, {
      retryStrategy: () => null,
    });
    clients.push(client);
    return client;
  }

  async function expectSamples(client: Redis): Promise<void> {
    expect(await client.hgetall('small')).to.deep.equal({ f: 'v' });
    expect(await client.call('HPEXPIRETIME', 'small', 'FIELDS', 1, 'f')).to.deep.equal([farMs]);
    expect(await client.hlen('large')).to.equal(names.length);
    const expiries = await client.call('HPEXPIRETIME', 'large', 'FIELDS', names.length, ...names);
    expect(expiries).to.deep.equal(names.map((_, n) => (n === 0 ? -1 : farMs + n)));
  }

  before(async () => {
    source = await startCluster({ shards: 2, redis: true });
    quorate = new QuorateCommand(source.cluster.endpoints);
    const slot = slotOf(bytes('large'));
    const { slots } = await source.client.topology();
    owner = slots.find(({ first, last }) => first <= slot && slot <= last)?.shardId ?? 0;
    follower = await followerOf(source.cluster);
    redis = connect(source.cluster, follower);
  });

  after(async () => {
    for (const client of clients) client.disconnect();
    await target?.stop();
    await source.stop();
  });

  it('vanish unread, with notifications and an invalidation', async () => {
    await redis.config('SET', 'notify-keyspace-events', 'Khg');
    const listener = new RedisClient(
      parsePort(source.cluster.node(follower).redisPlainAddress ?? ''),
    );
    try {
      await listener.collect('HELLO 3', 'CLIENT TRACKING ON', 'SUBSCRIBE __keyspace@0__:brief');
      const seen = await listener.collect(
        'MULTI',
        'HSETEX brief PX 1000 FIELDS 1 f v',
        'HGET brief f',
        'EXEC',
      );
      let text = seen.join(' ');
      while (!text.includes('brief,del') || !text.includes('invalidate,brief'))
        text += ` ${String(await listener.reply())}`;
      expect(text.match(/(?<=:brief,)\w+/g)).to.deep.equal(['hset', 'hexpire', 'hexpired', 'del']);
    } finally {
      listener.close();
    }
    expect([await redis.dbsize(), await redis.keys('*')]).to.deep.equal([0, []]);
  });

  itAtFullSize('stay usable while many fields expire at once, and are then purged', async () => {
    await redis.hset('mass', 'count', 0);
    const dueMs = Date.now() + 1000 + massCount / 4;
    for (let at = 0; at < massCount; at += names.length)
      await setFields(
        redis,
        'mass',
        dueMs,
        names.map((name) => `${at}${name}`),
      );
    const { cluster } = source;
    await cluster.waitFor(
      'the expiry',
      60_000 + massCount,
      async () => (await redis.hlen('mass')) === 1,
    );
    expect(await redis.hgetall('mass')).to.deep.equal({ count: '0' });
    const bystander = connect(cluster, follower);
    let count = 0;
    await cluster.waitFor('the purge', 60_000 + massCount, async () => {
      const replies = await Promise.all([
        redis.hincrby('mass', 'count', 1),
        bystander.incr('{mass}other'),
        redis.hlen('mass'),
      ]);
      expect(replies).to.deep.equal([++count, count, 1]);
      return Number(await redis.memory('USAGE', 'mass')) < 45;
    });
    await redis.del('mass', '{mass}other');
  });

  it('survive a migration, a pin and a snapshot, and are still swept', async () => {
    const { client, cluster } = source;
    await setFields(redis, 'small', farMs, ['f']);
    await Promise.all(names.map((name, n) => setFields(redis, 'large', farMs + n, [name])));
    await redis.call('HPERSIST', 'large', 'FIELDS', 1, 'field0');
    await setFields(redis, '{large}brief', Date.now() + 8000, names);
    const slot = slotOf(bytes('large'));
    await ended(
      source,
      await migrate(client, { source: owner, target: 3 - owner, first: slot, last: slot }),
    );
    for (const key of ['{large}brief', 'large'])
      await quorate.expect(`slot pin ${key} --shard ${owner} --wait`, 0, /./);
    const { node } = await cluster.addNode();
    await cluster.waitUntilReady(30_000);
    await quorate.expect(`shard add-replica ${owner} --node ${node}`, 0, /./);
    await cluster.waitFor('the sweep', 60_000, async () => (await redis.dbsize()) === 2);
    await quorate.expect('cluster check', 0, /./);
    await expectSamples(connect(cluster, node));
  });

  it('are restored from a backup, and loaded from backup cat and kv dump', async () => {
    const backups = join(source.directory, 'backups');
    await quorate.expect(argv`backup create ${backups}`, 0, /is complete: 2 keys/);
    const options = { nodes: 1, basePort: 0, redis: true, flags: { 'cluster-id': 'new' } };
    const fresh = (target = await LocalCluster.prepare({
      launcher: warmHosts,
      ...options,
      directory: join(source.directory, 'new'),
    }));
    fresh.startNode(1);
    await fresh.waitFor('the node answers', 30_000, async () => !!(await fresh.status(1)));
    const onTarget = new QuorateCommand(fresh.endpoints);
    await onTarget.expect(argv`backup restore ${backups} --shards 1 --replicas 1`, 0, /2 keys/);
    const restored = connect(fresh, 1);
    await expectSamples(restored);
    // Changing the earliest expiry needs the score index, which the restore must have rebuilt.
    expect(await restored.hdel('large', 'field1')).to.equal(1);
    const scans = chooseSize({ small: [], full: ['kv dump - --scan'] });
    for (const dump of [argv`backup cat ${backups}`, 'kv dump -', ...scans]) {
      const file = join(source.directory, 'dump.jsonl');
      writeFileSync(file, (await quorate.expect(dump, 0, /field_expiries_ms/)).out);
      await restored.del('small', 'large');
      await onTarget.expect(argv`kv load ${file}`, 0, /^2 records loaded/);
      await expectSamples(restored);
    }
  });

  it('are loaded from a dump whose first part has only expired fields', async () => {
    const lines = [1, farMs].map((ms, n) =>
      JSON.stringify({
        key: 'old',
        type: 'hash',
        part: n + 1,
        more: n === 0,
        elements_base64: btoa(`$1\r\n${n}\r\n$1\r\nv\r\n`),
        field_expiries_ms: [ms],
      }),
    );
    const file = join(source.directory, 'old.jsonl');
    writeFileSync(file, `${lines.join('\n')}\n`);
    await quorate.expect(argv`kv load ${file}`, 0, /^1 record/);
    expect(await redis.hgetall('old')).to.deep.equal({ 1: 'v' });
  });
});
