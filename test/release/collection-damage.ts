/** Release 0.4.0 damages collections that have an element above 1 MiB. These commands make it do so. */
import { expect } from 'chai';
import type { LocalCluster } from '../../src/testing/local-cluster.js';
import { parsePort } from '../../src/testing/ports.js';
import { RedisClient, type RedisValue } from '../support/redis-client.js';

const large = 'x'.repeat(2 ** 20 + 1000);

export const range = (first: number, last: number): number[] =>
  Array.from({ length: last - first + 1 }, (_, n) => first + n);

export function connectTo(cluster: LocalCluster, node: number): RedisClient {
  return new RedisClient(parsePort(cluster.node(node).redisPlainAddress ?? ''));
}

export async function sendTo(
  cluster: LocalCluster,
  commands: readonly string[],
  node = 1,
): Promise<readonly RedisValue[]> {
  const redis = connectTo(cluster, node);
  const replies = await redis.askAll(commands);
  redis.close();
  return replies;
}

/** Executes commands in a transaction across slots, which is the path with the fault. */
async function sendInRound(
  cluster: LocalCluster,
  commands: readonly string[],
  database = 0,
): Promise<void> {
  // A numbered database has one slot, so its key is named from database 0, with its prefix.
  const named = commands.map((each) =>
    each.replace(' ', database > 0 ? ` {redis.db${database}}` : ' '),
  );
  const replies = await sendTo(cluster, ['MULTI', 'INCR other', ...named, 'EXEC']);
  expect(replies.at(-1), String(replies.at(-1))).to.have.length(commands.length + 1);
}

/** Adds the entries 1 to `length`, of which the last but one is large, and trims the stream. */
async function damageStream(
  cluster: LocalCluster,
  key: string,
  length: number,
  kept: number,
): Promise<void> {
  await sendInRound(
    cluster,
    range(1, length).map((n) => `XADD ${key} ${n} f ${n === length - 1 ? large : 'v'}`),
  );
  await sendInRound(cluster, [`XTRIM ${key} MAXLEN ${kept}`]);
}

async function damageSortedSet(cluster: LocalCluster, key: string, database = 0): Promise<void> {
  await sendInRound(cluster, [`ZADD ${key} 1 a 2 b 3 c 4 d 9 ${large}`], database);
  await sendInRound(cluster, [`ZREM ${key} ${large}`], database);
}

export async function damageCollections(cluster: LocalCluster): Promise<void> {
  for (const key of ['events', 'appended']) await damageStream(cluster, key, 6, 3);
  // Too many entries remain for a rewrite, so most stay on disk as garbage.
  await damageStream(cluster, 'unswept', 4200, 2100);
  // This stream is rewritten without entries, which leaves nothing to find.
  await damageStream(cluster, 'rewritten', 1500, 3);
  for (const key of ['scores', 'widened', 'popped', '\xff\x00\xfe'])
    await damageSortedSet(cluster, key);
  await damageSortedSet(cluster, 'scores', 2);
  await sendTo(cluster, [
    'XGROUP CREATE appended g 0',
    'XADD appended 7 f v',
    'XADD appended 8 f v',
  ]);
  await sendTo(cluster, [
    'XREADGROUP GROUP g c STREAMS appended >',
    'ZADD widened 3.5 e',
    'ZPOPMIN popped',
  ]);
  const damaged = await sendTo(cluster, [
    'XLEN events',
    'XRANGE events - +',
    'XLEN rewritten',
    'ZRANGE scores 0 -1',
  ]);
  expect(damaged).to.deep.equal([3, [], 0, ['a']]);
}
