import { createHash, randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { join } from 'node:path';
import { expect } from 'chai';
import { Redis } from 'ioredis';
import { MiB } from '../../../src/runtime/bytes.js';
import { QuorateClient } from '../../../src/client/index.js';
import { slotOf } from '../../../src/slots/slot.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { bytes, leaderOf, startCluster, type RunningCluster } from '../support/fixture.js';
import { ended, migrate, ownerOf } from '../support/migrating.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';
import { chooseSize, itAtFullSize } from '../../support/cases.js';
import { warmHosts } from '../support/node-hosts.js';

/** Values are compared by their hashes, so that a failure does not print megabytes. */
function hashValue(value: unknown): string {
  return value instanceof Uint8Array
    ? createHash('sha1').update(value).digest('hex')
    : String(value);
}

describe('large values, through a node that does not lead', function () {
  this.timeout(300_000);
  const slot = slotOf(bytes('{v}'));
  const clients: Redis[] = [];
  /** The hash of each string that the tests have left in the cluster. */
  const expected = new Map<string, string>();
  let page: Buffer;
  let fixture: RunningCluster;
  let quorate: QuorateCommand;
  let redis: Redis;
  let [leader, follower] = [0, 0];

  function connect(node: number): Redis {
    const { redisPlainAddress = '' } = fixture.cluster.node(node);
    const client = new Redis(`redis://${redisPlainAddress}`, { retryStrategy: () => null });
    clients.push(client);
    return client;
  }

  async function expectStrings(client: QuorateClient): Promise<void> {
    const found = new Map<string, string>();
    for await (const { kvs = [] } of client.range({ prefix: '{v' }))
      for (const { key, value } of kvs) found.set(Buffer.from(key).toString(), hashValue(value));
    expect(found).to.deep.equal(expected);
  }

  before(async () => {
    page = randomBytes(chooseSize({ small: 5, full: 32 }) * MiB);
    // The short log makes a node that returns need a snapshot.
    const flags = { 'log-kept-mib': '1', 'segment-mib': '1' };
    fixture = await startCluster({ redis: true, shards: 2, flags });
    quorate = new QuorateCommand(fixture.cluster.endpoints);
    leader = await leaderOf(fixture.cluster, await ownerOf(fixture.client, slot));
    follower = 1 + (leader % 3);
    redis = connect(follower);
  });
  after(() => {
    for (const client of clients) client.disconnect();
    return fixture.stop();
  });

  it('are written, read and watched, while a bystander is served', async () => {
    const { client } = fixture;
    const watch = client.watch({ prefix: '{v}', strict: true });
    await watch.ready;
    const value = page.subarray(0, 4 * MiB);
    await client.txn({
      then: [{ put: { key: bytes('{v}put'), value } }, { delete: { key: bytes('other') } }],
    });
    await client.put({ key: bytes('{v}put'), value });
    const [bystander, write] = [connect(leader), { isRunning: true }];
    const setting = redis.set('{v}page', page).finally(() => (write.isRunning = false));
    for (let count = 1; write.isRunning; count++)
      expect(await bystander.incr('bystander')).to.equal(count);
    await setting;
    const versions = [value, value, page].map(hashValue);
    const bitmap = Buffer.alloc(1_000_000);
    for (let n = 1; n <= 20; n++) {
      await redis.setbit('{v}bitmap', 8 * (bitmap.length - n), 1);
      bitmap[bitmap.length - n] = 0x80;
      versions.push(hashValue(bitmap));
    }
    await redis.append('{v}log', page.subarray(0, 100_000));
    await redis.append('{v}log', page.subarray(100_000, 110_000));
    await redis.del('{v}log');
    versions.push(...[100_000, 110_000].map((end) => hashValue(page.subarray(0, end))), 'delete');
    const watched: string[] = [];
    for await (const event of watch)
      if (
        watched.push(event.kind === 'put' ? hashValue(event.kv.value) : event.kind) ===
        versions.length
      )
        break;
    expect(watched).to.deep.equal(versions);
    expected
      .set('{v}put', hashValue(value))
      .set('{v}page', hashValue(page))
      .set('{v}bitmap', hashValue(bitmap));
    for (const [key, hash] of expected) {
      expect(hashValue(await redis.getBuffer(key))).to.equal(hash);
      expect(hashValue((await client.get({ key: bytes(key) })).kv?.value)).to.equal(hash);
    }
  });

  it('pass through MULTI, scripts, DUMP, RESTORE and PUBLISH', async () => {
    const replies = await redis
      .multi()
      .set('{v}a', page)
      .set('b', page.subarray(MiB))
      .strlen('b')
      .exec();
    expect(replies?.at(-1)).to.deep.equal([null, page.length - MiB]);
    await redis.restore('b', 0, await redis.dumpBuffer('{v}a'), 'REPLACE');
    const script = "return redis.call('GETSET', KEYS[1], ARGV[1])";
    expect(hashValue(await redis.callBuffer('EVAL', script, 1, 'b', page.subarray(1)))).to.equal(
      hashValue(page),
    );
    expect(await redis.del('{v}a', 'b', 'bystander')).to.equal(3);
    const subscriber = connect(leader);
    await subscriber.subscribe('news');
    const receiving = once(subscriber, 'messageBuffer');
    await redis.publish('news', page);
    expect(hashValue((await receiving)[1])).to.equal(hashValue(page));
  });

  it('survive a migration, a pin and a snapshot', async () => {
    const { client, cluster } = fixture;
    const source = await ownerOf(client, slot);
    await redis.hset('{v}job', 'data', page.subarray(0, 4 * MiB));
    const move = { source, target: 3 - source, first: slot, last: slot };
    expect(await ended(fixture, await migrate(client, move))).to.include({ state: 'done' });
    await cluster.terminate(leader);
    await quorate.expect(`slot pin {v}page --shard ${source} --wait`, 0, /pin/);
    cluster.startNode(leader);
    await cluster.waitUntilReady(120_000);
    await quorate.expect('cluster check', 0, /./);
    await expectStrings(client);
  });

  itAtFullSize('are restored from a backup, and loaded from a dump', async () => {
    const [backups = '', dump = '', directory = ''] = ['backups', 'dump', 'new'].map((name) =>
      join(fixture.directory, name),
    );
    await quorate.expect(argv`backup create ${backups}`, 0, /complete/);
    await quorate.expect(argv`kv dump ${dump} --timeout 45s`, 0, /4/);
    const { out: printed } = await quorate.run(argv`backup cat ${backups}`);
    const fresh = await LocalCluster.prepare({
      launcher: warmHosts,
      nodes: 1,
      directory,
      basePort: 0,
      flags: { 'cluster-id': 'new' },
    });
    const client = new QuorateClient({ endpoints: fresh.endpoints, timeoutMs: 60_000 });
    try {
      fresh.startNode(1);
      await fresh.waitFor('the node answers', 30_000, async () => !!(await fresh.status(1)));
      const command = new QuorateCommand(fresh.endpoints);
      await command.expect(argv`backup restore ${backups} --shards 1 --replicas 1`, 0, /4 keys/);
      await expectStrings(client);
      for (const [file, input] of [
        [dump, ''],
        ['-', printed],
      ] as const) {
        for (const key of [...expected.keys(), '{v}job']) await client.delete({ key: bytes(key) });
        await command.expect(argv`kv load ${file} --timeout 45s`, 0, /4/, input);
        // Long strings compare as equal to their lines.
        if (file === dump)
          await command.expect(argv`kv load ${file} --timeout 45s`, 0, /^4 records/);
        await expectStrings(client);
        const length = await client.command(bytes('{v}job'), ['HSTRLEN', '{v}job', 'data']);
        expect(Buffer.from(length).toString()).to.equal(`:${4 * MiB}\r\n`);
      }
    } finally {
      client.close();
      await fresh.stop();
    }
  });
});
