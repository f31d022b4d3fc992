/**
 * `--only large-writes` times single large writes on three nodes with eight shards. In database 0 their
 * keys lie on several shards, and in database 1 they share a slot. Each write runs once.
 */
import { mkdtempSync } from 'node:fs';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { splitIntoChunks } from '../../../src/runtime/collections.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { installPackages } from '../../application-programs.js';
import { elementWords, generate } from '../isolation/fixtures.js';
import { startTable } from '../isolation/report.js';
import { RespConnection, type Words } from '../load/resp-connection.js';
import { readWorkCounts } from '../node-metrics.js';
import { sumCpuSeconds, waitUntilIdle } from '../process-figures.js';

interface LargeWriteOptions {
  readonly scale: number;
  /** Selects the cases whose names contain one of these texts. */
  readonly steps: readonly string[] | undefined;
}

interface LargeWrite {
  readonly name: string;
  /** Stores the data that the write needs, and returns its command. */
  readonly prepare: (redis: RespConnection) => Promise<Words>;
  /** This command must return `count` after the write. */
  readonly check: Words;
  readonly count: number;
}

const itemsPerRequest = 1000;
const idleTimeoutMs = 5000;

/** Stores the members [from, from + size), unless an earlier case has done so. */
async function fillSortedSet(
  redis: RespConnection,
  key: string,
  from: number,
  size: number,
): Promise<void> {
  if ((await redis.run([['EXISTS', key]])).head === ':1') return;
  const members = generate(size, (n) => elementWords.scored(from + n));
  for (const chunk of splitIntoChunks(members, itemsPerRequest))
    await redis.run([['ZADD', key, ...chunk.flat()]]);
}

/** Stores waiting jobs, and returns the command that BullMQ's `drain()` sends. */
async function prepareDrain(redis: RespConnection, jobs: number): Promise<Words> {
  const prefix = 'bull:mail:';
  const fields = [
    'name',
    'mail',
    'data',
    '{"to":"someone"}',
    'opts',
    '{"attempts":0}',
    'delay',
    '0',
  ];
  for (const ids of splitIntoChunks(generate(jobs, String), itemsPerRequest))
    await redis.run([
      ...ids.map((id) => ['HSET', prefix + id, ...fields]),
      ['LPUSH', `${prefix}wait`, ...ids],
    ]);
  const file = join(installPackages(), 'bullmq/dist/cjs/scripts/drain-5.js');
  const { drain } = createRequire(import.meta.url)(file) as { drain: { content: string } };
  const keys = ['wait', 'paused', 'delayed', 'prioritized', 'repeat'].map((key) => prefix + key);
  return ['EVAL', drain.content, String(keys.length), ...keys, prefix, '0'];
}

function listWrites(scale: number): readonly LargeWrite[] {
  const size = Math.ceil(100_000 * scale);
  const unshared = Math.ceil(60_000 * scale);
  const jobs = Math.ceil(22_000 * scale);
  const defineStore = (command: string, target: string, count: number): LargeWrite => ({
    name: `${command} of 2 x ${size} into ${count}`,
    prepare: async (redis) => {
      await fillSortedSet(redis, 'a', 0, size);
      await fillSortedSet(redis, 'b', unshared, size);
      return [command, target, '2', 'a', 'b'];
    },
    check: ['ZCARD', target],
    count,
  });
  return [
    defineStore('ZUNIONSTORE', '{c}union', size + unshared),
    defineStore('ZDIFFSTORE', '{c}difference', unshared),
    {
      name: `ZREM of ${unshared}`,
      prepare: async (redis) => {
        await fillSortedSet(redis, 'a', 0, size);
        return ['ZREM', 'a', ...generate(unshared, elementWords.member).flat()];
      },
      check: ['ZCARD', 'a'],
      count: size - unshared,
    },
    {
      name: `drain() of ${jobs} jobs`,
      prepare: (redis) => prepareDrain(redis, jobs),
      check: ['EXISTS', 'bull:mail:wait', 'bull:mail:0'],
      count: 0,
    },
  ];
}

/** Returns the time until the result can be read, the CPU time of all nodes, and the log entries. */
async function measureWrite(
  cluster: LocalCluster,
  database: number,
  write: LargeWrite,
): Promise<readonly number[]> {
  const pids = cluster.ids.flatMap((id) => cluster.pid(id) ?? []);
  const countEntries = async (): Promise<number> =>
    (await readWorkCounts(cluster))['log entries'] ?? NaN;
  const redis = new RespConnection(cluster.node(1).redisPlainAddress);
  try {
    await redis.run([['SELECT', String(database)]]);
    const command = await write.prepare(redis);
    await waitUntilIdle(pids, idleTimeoutMs);
    const entriesBefore = await countEntries();
    const cpuBefore = sumCpuSeconds(pids);
    const startMs = performance.now();
    await redis.run([command]);
    const { head } = await redis.run([write.check]);
    const ms = performance.now() - startMs;
    if (head !== `:${write.count}`)
      throw new Error(`${write.name}: the check has returned ${head}`);
    // Followers may still be applying the write.
    await waitUntilIdle(pids, idleTimeoutMs);
    return [ms, 1000 * (sumCpuSeconds(pids) - cpuBefore), (await countEntries()) - entriesBefore];
  } finally {
    redis.close();
  }
}

async function measureBuild({ scale, steps }: LargeWriteOptions, program?: string): Promise<void> {
  const cases = [0, 1]
    .flatMap((database) =>
      listWrites(scale).map((write) => ({ database, write, name: `db${database} ${write.name}` })),
    )
    .filter(({ name }) => steps?.some((step) => name.includes(step)) ?? true);
  if (cases.length === 0)
    throw new Error('--steps selects no case: name db0, db1, a command or drain');
  const cluster = await LocalCluster.start({
    nodes: 3,
    shards: 8,
    directory: mkdtempSync(join(tmpdir(), 'quorate-bench-')),
    isTemporary: true,
    basePort: 0,
    redis: true,
    ...(program !== undefined && { program }),
  });
  try {
    // A leader that the balancer moves would restart the write.
    await cluster.admin.changeCluster({ kind: 'setSetting', name: 'spreadMax', value: 0 });
    const printRow = startTable(
      ['write', 'duration ms', 'CPU ms', 'log entries'],
      Math.max(...cases.map(({ name }) => name.length)),
    );
    for (const { name, database, write } of cases)
      printRow([name, ...(await measureWrite(cluster, database, write))]);
  } finally {
    await cluster.stop();
  }
}

export async function measureLargeWrites(
  options: LargeWriteOptions,
  other?: { readonly name: string; readonly program: string },
): Promise<void> {
  if (other !== undefined) {
    console.log(`Commit ${other.name}:`);
    await measureBuild(options, other.program);
    console.log('\nThis build:');
  }
  await measureBuild(options);
}
