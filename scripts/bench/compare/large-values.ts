/**
 * `npm run bench -- --only sizes` measures the CPU time of single commands on large collections and
 * strings, for Quorate, Kvrocks and Redis. One client sends them in sequence to the leader of one shard.
 */
import { randomBytes } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import { Redis } from 'ioredis';
import { printTable } from '../../../src/cli/output.js';
import { generate } from '../isolation/fixtures.js';
import type { RespServer } from '../load/redis-benchmark.js';
import { sumCpuSeconds, waitUntilIdle } from '../process-figures.js';
import { isInstalled, requirePrograms } from '../required-programs.js';
import { withSystem } from '../stores/compared-store.js';
import { startKvrocks, startQuorateRedis, startRedis } from '../stores/redis-server.js';

type Word = string | number | Buffer;
type Command = readonly [name: string, ...args: Word[]];

interface SizeCase {
  readonly name: string;
  /** Returns the pipelines that create the data. Later cases may use it too. */
  readonly setUp?: () => Iterable<readonly Command[]>;
  /** Returns the pipeline of the run with this number. */
  readonly build: (run: number) => readonly Command[];
  /** If set, the time is reported per element. */
  readonly elements?: number;
  /** If true, only the first run is measured. */
  readonly isCold?: boolean;
}

/** A case runs for this long before it is measured, unless it is cold or the server starts warm. */
const warmUpMs = 1500;
/** A warm case is measured for this long. */
const measuredMs = 600;
/** The CPU use of the idle server is sampled for this long. */
const idleSampleMs = 1000;
/** A case waits at most this long for background work to end. */
const idleTimeoutMs = 60_000;
const elementsPerPipeline = 1000;
/** Multiplying by this prime spreads the runs over a collection. */
const stride = 104_729;

/** Yields the numbers below `count` in groups, each converted to a pipeline. */
function* fill(count: number, build: (numbers: number[]) => Command[]): Generator<Command[]> {
  for (let from = 0; from < count; from += elementsPerPipeline)
    yield build(generate(Math.min(elementsPerPipeline, count - from), (n) => from + n));
}

const formatMember = (n: number): string => `player:${String(n).padStart(7, '0')}`;
const formatCount = (count: number): string => count.toLocaleString('en');

function listRankCases(size: number): readonly SizeCase[] {
  const pick = (run: number): number => (run * stride) % size;
  const pickMember = (run: number): string => formatMember(pick(run));
  const increment = (run: number): Command => ['ZINCRBY', 'board', 1000, pickMember(run)];
  return [
    {
      name: `first ZRANK in the middle of ${formatCount(size)}`,
      setUp: () =>
        fill(size, (all) => [['ZADD', 'board', ...all.flatMap((n) => [n, formatMember(n)])]]),
      build: () => [['ZRANK', 'board', formatMember(size >>> 1)]],
      isCold: true,
    },
    { name: 'ZRANK', build: (run) => [['ZRANK', 'board', pickMember(run)]] },
    {
      name: 'ZREVRANK of the tenth best',
      build: () => [['ZREVRANK', 'board', formatMember(size - 10)]],
    },
    { name: 'ZCOUNT', build: (run) => [['ZCOUNT', 'board', pick(run) / 2, pick(run)]] },
    {
      name: 'ZRANGE of 10 by index',
      build: (run) => [['ZRANGE', 'board', pick(run), pick(run) + 9]],
    },
    {
      name: 'ZRANGEBYSCORE with an offset',
      build: (run) => [['ZRANGEBYSCORE', 'board', 100, '+inf', 'LIMIT', pick(run), 10]],
    },
    { name: 'ZINCRBY', build: (run) => [increment(run)] },
    {
      name: 'ZINCRBY and ZREVRANK in MULTI',
      build: (run) => [['MULTI'], increment(run), ['ZREVRANK', 'board', pickMember(run)], ['EXEC']],
    },
  ];
}

function listReadCases(elements: number): readonly SizeCase[] {
  const define = (read: Command, add?: (members: string[]) => Command[]): SizeCase => ({
    name: `${read[0]} of ${formatCount(elements)}`,
    setUp: () => (add ? fill(elements, (all) => add(all.map(formatMember))) : []),
    build: () => [read],
    elements,
  });
  return [
    define(['ZRANGE', 'board', 0, elements - 1]),
    define(['LRANGE', 'list', 0, -1], (all) => [['RPUSH', 'list', ...all]]),
    define(['SMEMBERS', 'set'], (all) => [['SADD', 'set', ...all]]),
    define(['HGETALL', 'hash'], (all) => [
      ['HSET', 'hash', ...all.flatMap((each) => [each, each])],
    ]),
    define(['XRANGE', 'stream', '-', '+'], (all) => [
      ['MULTI'],
      ...all.map((each): Command => ['XADD', 'stream', '*', 'name', each]),
      ['EXEC'],
    ]),
    { name: 'SINTERCARD with LIMIT 1', build: () => [['SINTERCARD', 2, 'set', 'set', 'LIMIT', 1]] },
  ];
}

function listStringCases(scale: number): readonly SizeCase[] {
  const values = [2e6, 20e6].flatMap((fullBytes): SizeCase[] => {
    const value = randomBytes(Math.ceil(fullBytes * scale));
    const [size, key] = [`${value.length / 1e6} MB`, `value:${fullBytes}`];
    const set: Command = ['SET', key, value];
    return [
      { name: `SET of ${size}`, build: () => [set] },
      { name: `GET of ${size}`, setUp: () => [[set]], build: () => [['GET', key]] },
    ];
  });
  const bitmaps = [1000, Math.ceil(12e6 * scale)].map((bytes): SizeCase => ({
    name: `SETBIT in ${formatCount(bytes)} bytes`,
    setUp: () => [[['SETBIT', `bits:${bytes}`, 8 * bytes - 1, 1]]],
    build: (run) => [['SETBIT', `bits:${bytes}`, (run * stride) % (8 * bytes), 1]],
  }));
  return [...values, ...bitmaps];
}

async function sendPipeline(client: Redis, commands: readonly Command[]): Promise<void> {
  await Promise.all(commands.map(([name, ...args]) => client.callBuffer(name, args)));
}

/** Returns the CPU milliseconds of one run, less what the server would have used while idle. */
async function measureCase(
  { pids, port, startsWarm = false }: RespServer,
  { setUp, build, isCold = false }: SizeCase,
  idleCores: number,
): Promise<number> {
  const client = new Redis({ port, host: '127.0.0.1', retryStrategy: () => null });
  let run = 0;
  const repeatFor = async (ms: number): Promise<number> => {
    const [firstRun, startMs, startSeconds] = [run, performance.now(), sumCpuSeconds(pids)];
    do await sendPipeline(client, build(++run));
    while (performance.now() - startMs < ms);
    const cpuMs = 1000 * (sumCpuSeconds(pids) - startSeconds);
    return Math.max(0, cpuMs - idleCores * (performance.now() - startMs)) / (run - firstRun);
  };
  try {
    for (const pipeline of setUp?.() ?? []) await sendPipeline(client, pipeline);
    // The compaction after an earlier case's writes must not count toward this one.
    await waitUntilIdle(pids, idleTimeoutMs);
    if (!isCold) await repeatFor(startsWarm ? 0 : warmUpMs);
    return await repeatFor(isCold ? 0 : measuredMs);
  } finally {
    client.disconnect();
  }
}

async function measureServer(
  name: string,
  server: RespServer,
  cases: readonly SizeCase[],
): Promise<readonly string[]> {
  await waitUntilIdle(server.pids, idleTimeoutMs);
  const startSeconds = sumCpuSeconds(server.pids);
  await sleep(idleSampleMs);
  const idleCores = (1000 * (sumCpuSeconds(server.pids) - startSeconds)) / idleSampleMs;
  const cells: string[] = [];
  for (const each of cases)
    try {
      const ms = await measureCase(server, each, idleCores);
      cells.push((each.elements === undefined ? ms : (1000 * ms) / each.elements).toFixed(2));
    } catch (error) {
      console.log(`${name}, ${each.name}: ${String(error)}`);
      cells.push(error instanceof Error && error.name === 'ReplyError' ? 'refused' : 'failed');
    }
  return cells;
}

export async function measureLargeValues({ scale }: { readonly scale: number }): Promise<void> {
  requirePrograms({ 'redis-server': 'redis-server', 'redis-cli': 'redis-tools' });
  const cases = [
    ...listRankCases(Math.ceil(500_000 * scale)),
    ...listReadCases(Math.ceil(50_000 * scale)),
    ...listStringCases(scale),
  ];
  const hasKvrocks = isInstalled('kvrocks');
  if (!hasKvrocks) console.log('Kvrocks is left out, because kvrocks is not on the PATH.');
  const servers: Record<string, (directory: string) => Promise<RespServer>> = {
    'Quorate (3 nodes)': (directory) => startQuorateRedis(directory, 1),
    ...(hasKvrocks && { Kvrocks: startKvrocks }),
    Redis: startRedis,
  };
  const columns: (readonly string[])[] = [];
  for (const [name, start] of Object.entries(servers))
    columns.push(await withSystem(start, (server) => measureServer(name, server, cases)));
  printTable(
    ['command', 'CPU time', ...Object.keys(servers)],
    cases.map(({ name, elements }, n) => [
      name,
      elements === undefined ? 'ms' : 'us per element',
      ...columns.map((cells) => cells[n] ?? ''),
    ]),
  );
}
