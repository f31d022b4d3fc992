/**
 * `--only transactions` measures what it costs to span slots. Each case runs beside its closest
 * equivalent without two-phase commit. The Redis clients all connect to one node.
 */
import { QuorateClient, slotOf } from '../../../src/client/index.js';
import { openJobQueue } from '../load/job-queue.js';
import { valueBytes } from '../load/key-space.js';
import { runRedisBenchmark, type RedisTest, type RespServer } from '../load/redis-benchmark.js';
import { median } from '../median.js';
import { sumMetric } from '../node-metrics.js';
import {
  runByDuration,
  alternate,
  measureRate,
  RatioTable,
  type RatioCase,
  type RoundOptions,
} from '../compare/rounds.js';
import { requirePrograms } from '../required-programs.js';
import { withSystem } from '../stores/compared-store.js';
import { startQuorateRedis, type QuorateRespServer } from '../stores/redis-server.js';
import { warmUpSeconds } from '../warm-up.js';

const shardCount = 8;
const keyCount = 10_000;
const transferClientCount = 64;

/** Runs one side of a comparison for the given time, and returns its measurement. */
type Side = (seconds: number) => Promise<number>;
type Compare = (
  ratioCase: RatioCase,
  sides: { readonly measured: Side; readonly base: Side },
) => Promise<void>;
type Accounts = readonly [from: string, to: string];

const drawNumber = (): number => Math.floor(Math.random() * keyCount);

function drawAccountsInOneSlot(): Accounts {
  const tag = drawNumber();
  return [`{${tag}}from`, `{${tag}}to`];
}

async function transfer(client: QuorateClient, accounts: Accounts): Promise<void> {
  const then = accounts.map((name, n) => ({
    increment: { key: Buffer.from(name), delta: 2 * n - 1 },
  }));
  const { succeeded } = await client.txn({ then });
  if (!succeeded) throw new Error(`a transfer between ${accounts.join(' and ')} has failed`);
}

async function compareTransfers(compare: Compare, client: QuorateClient): Promise<void> {
  const { slots } = await client.topology();
  const findShard = (name: string): number | undefined => {
    const slot = slotOf(Buffer.from(name));
    return slots.find(({ first, last }) => first <= slot && slot <= last)?.shardId;
  };
  const drawAccounts = (): Accounts => [`account:${drawNumber()}`, `account:${drawNumber()}`];
  const drawAccountsInTwoShards = (): Accounts => {
    const [from, to] = drawAccounts();
    return findShard(from) === findShard(to) ? drawAccountsInTwoShards() : [from, to];
  };
  const measureLatency =
    (draw: () => Accounts): Side =>
    async (seconds) => {
      const latenciesMs: number[] = [];
      const timeTransfer = async (): Promise<void> => {
        const startMs = performance.now();
        await transfer(client, draw());
        latenciesMs.push(performance.now() - startMs);
      };
      await measureRate(seconds, [timeTransfer]);
      return median(latenciesMs);
    };
  const measureTransfers =
    (draw: () => Accounts): Side =>
    (seconds) =>
      measureRate(
        seconds,
        Array.from({ length: transferClientCount }, () => () => transfer(client, draw())),
      );
  await compare(
    {
      name: `random transfers, ${transferClientCount} clients`,
      comparedWith: 'one slot',
      unit: '/s',
      target: 0.15,
    },
    { measured: measureTransfers(drawAccounts), base: measureTransfers(drawAccountsInOneSlot) },
  );
  await compare(
    { name: 'Txn on two shards, one client', comparedWith: 'one slot', unit: 'ms', target: 5 },
    {
      measured: measureLatency(drawAccountsInTwoShards),
      base: measureLatency(drawAccountsInOneSlot),
    },
  );
}

async function comparePlainOrders(
  compare: Compare,
  ordered: RespServer,
  bySlot: RespServer,
): Promise<void> {
  const key = 'key:__rand_int__';
  const compareCommand = (
    name: string,
    target: number,
    test: Pick<RedisTest, 'name' | 'args' | 'depth'>,
  ): Promise<void> => {
    const run = runByDuration(2000, (server: RespServer, calls) =>
      runRedisBenchmark(server, { ...test, calls, keyRange: keyCount, prefersCluster: false }),
    );
    const measure =
      (server: RespServer): Side =>
      async (duration) => {
        const { operations, seconds } = await run(server, duration);
        return operations / seconds;
      };
    return compare(
      { name, comparedWith: '--redis-plain-order slot', unit: '/s', target },
      { measured: measure(ordered), base: measure(bySlot) },
    );
  };
  await compareCommand('SET in pipelines of 16', 0.5, {
    name: 'set',
    args: [key, 'v'.repeat(valueBytes)],
    depth: 16,
  });
  await compareCommand('MGET of 10 keys', 0.4, {
    name: 'mget',
    args: Array<string>(10).fill(key),
    depth: 1,
  });
}

async function compareQueues(compare: Compare, server: QuorateRespServer): Promise<void> {
  const readCounters = (): Promise<readonly number[]> =>
    Promise.all(
      ['jobs', 'attempts'].map((name) =>
        sumMetric(server.cluster, `quorate_transaction_${name}_total`),
      ),
    );
  const measure =
    (database: number): Side =>
    async (seconds) => {
      const queue = await openJobQueue(server.port, database);
      const stats = await queue.run(seconds).finally(() => queue.close?.());
      return stats.operations / stats.seconds;
    };
  const before = await readCounters();
  await compare(
    { name: 'BullMQ, 50 workers, database 0', comparedWith: 'database 1', unit: '/s', target: 0.1 },
    { measured: measure(0), base: measure(1) },
  );
  const [jobs = NaN, attempts = NaN] = (await readCounters()).map(
    (count, n) => count - (before[n] ?? NaN),
  );
  console.log(
    `BullMQ in database 0: ${(attempts / jobs).toFixed(2)} attempts per transaction (target: <= 1.5)`,
  );
}

export function measureTransactions(options: RoundOptions): Promise<void> {
  requirePrograms({ 'redis-benchmark': 'redis-tools' });
  const { seconds, turns, scale } = options;
  const table = new RatioTable(options, `${shardCount} shards`);
  const compare: Compare = async (ratioCase, { measured, base }) => {
    for (const side of [measured, base]) await side((warmUpSeconds * scale) / 2);
    const sides = { measured: () => measured(seconds), base: () => base(seconds) };
    table.add(ratioCase, await alternate(turns, sides));
  };
  const start = (order: string) => (directory: string) =>
    startQuorateRedis(directory, shardCount, { flags: { 'redis-plain-order': order } });
  return withSystem(start('connection'), async (server) => {
    const client = new QuorateClient({ endpoints: server.cluster.endpoints });
    await compareTransfers(compare, client).finally(() => client.close());
    await withSystem(start('slot'), (bySlot) => comparePlainOrders(compare, server, bySlot));
    await compareQueues(compare, server);
    table.print();
  });
}
