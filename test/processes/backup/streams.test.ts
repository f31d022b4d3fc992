import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect } from 'chai';
import { slotOf } from '../../../src/slots/slot.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { parsePort } from '../../../src/testing/ports.js';
import { itAtFullSize } from '../../support/cases.js';
import { RedisClient, type RedisValue } from '../../support/redis-client.js';
import { bytes, followerOf, startCluster, type RunningCluster } from '../support/fixture.js';
import { ended, migrate } from '../support/migrating.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';
import { blurReply, sampleStreamCommands, sampleStreamQueries } from '../support/sample-streams.js';
import { warmHosts } from '../support/node-hosts.js';

const databaseCommands = ['SELECT 3', 'SET small text', 'XADD events 1-1 a b', 'SELECT 0'];
const queries = [...sampleStreamQueries, 'SELECT 3', 'GET small', 'XRANGE events - +', 'DBSIZE'];

async function askAll(
  cluster: LocalCluster,
  node: number,
  commands: readonly string[],
): Promise<readonly RedisValue[]> {
  const client = new RedisClient(parsePort(cluster.node(node).redisPlainAddress ?? ''));
  const replies = await client.askAll(commands);
  client.close();
  expect(
    replies.filter((reply) => typeof reply === 'string' && reply.startsWith('-')),
  ).to.deep.equal([]);
  return replies;
}

/** Compares texts, because a difference between such long lists would take minutes to print. */
function expectSame(found: RedisValue, expected: RedisValue): void {
  const [one, other] = [JSON.stringify(found), JSON.stringify(expected)];
  let at = 0;
  while (at < other.length && one[at] === other[at]) at++;
  const excerpt = (text: string): string => text.slice(Math.max(0, at - 80), at + 80);
  expect(excerpt(one)).to.equal(excerpt(other));
}

describe('streams and numbered databases', function () {
  this.timeout(120_000);
  let source: RunningCluster;
  let target: LocalCluster | undefined;
  let quorate: QuorateCommand;
  let backups: string;
  let expected: readonly RedisValue[];

  const askSource = async (commands: readonly string[]): Promise<readonly RedisValue[]> =>
    askAll(source.cluster, await followerOf(source.cluster), commands);

  /** Loads a dump into the restored cluster in place of its keys, and queries them. */
  async function load(file: string): Promise<readonly RedisValue[]> {
    if (target === undefined) throw new Error('no cluster was restored');
    await askAll(target, 1, ['FLUSHALL', 'XADD large 1-0 old value']);
    await new QuorateCommand(target.endpoints).expect(
      argv`kv load ${file} --replace`,
      0,
      /^6 records loaded/,
    );
    // The streams now compare as equal to their lines.
    await new QuorateCommand(target.endpoints).expect(
      argv`kv load ${file}`,
      0,
      /^6 records loaded/,
    );
    return askAll(target, 1, queries);
  }

  before(async () => {
    source = await startCluster({
      nodes: 3,
      shards: 2,
      redis: true,
      flags: { 'election-ticks': '80' },
    });
    quorate = new QuorateCommand(source.cluster.endpoints);
    backups = join(source.directory, 'backups');
  });

  after(async () => {
    await target?.stop();
    await source.stop();
  });

  it('are backed up in full and incrementally', async () => {
    await askSource([...databaseCommands, ...sampleStreamCommands.slice(0, -10)]);
    await quorate.expect(argv`backup create ${backups}`, 0, /is complete: 3 keys/);
    await askSource(sampleStreamCommands.slice(-10));
    expected = await askSource(queries);
    await quorate.expect(argv`backup create ${backups} --since latest`, 0, /is complete: 6 keys/);
  });

  it('survive a migration, a pin and a new replica with equal replicas', async () => {
    const { client, cluster } = source;
    const slot = slotOf(bytes('large'));
    const { slots } = await client.topology();
    const owner = slots.find(({ first, last }) => first <= slot && slot <= last)?.shardId ?? 0;
    await ended(
      source,
      await migrate(client, { source: owner, target: 3 - owner, first: slot, last: slot }),
    );
    await quorate.expect(`slot pin large --shard ${owner} --wait`, 0, /./);
    const { node: id } = await cluster.addNode();
    await cluster.waitUntilReady(30_000);
    await quorate.expect(`shard add-replica ${owner} --node ${id}`, 0, /./);
    await quorate.expect('cluster check', 0, /./);
    expectSame(await askAll(cluster, id, queries), expected);
  });

  it('are restored exactly from an incremental backup', async () => {
    const flags = { 'cluster-id': 'new', 'redis-flush': 'true' };
    const directory = join(source.directory, 'new');
    const fresh = await LocalCluster.prepare({
      launcher: warmHosts,
      nodes: 1,
      directory,
      basePort: 0,
      redis: true,
      flags,
    });
    target = fresh;
    fresh.startNode(1);
    await fresh.waitFor('the node answers', 30_000, async () => !!(await fresh.status(1)));
    const restore = argv`backup restore ${backups} --shards 1 --replicas 1`;
    await new QuorateCommand(fresh.endpoints).expect(restore, 0, /6 keys/);
    expectSame(await askAll(fresh, 1, queries), expected);
  });

  it('are loaded exactly from backup cat, which omits the records of lazy deletions', async () => {
    const file = join(source.directory, 'cat.jsonl');
    writeFileSync(file, (await quorate.expect(argv`backup cat ${backups}`, 0, /"stream"/)).out);
    expectSame(await load(file), expected);
  });

  itAtFullSize('are loaded from kv dump --scan, with about the same delivery times', async () => {
    const file = join(source.directory, 'dump.jsonl');
    await quorate.expect(argv`kv dump ${file} --scan`, 0, /6 records dumped/);
    expectSame(blurReply(await load(file)), blurReply(expected));
  });
});
