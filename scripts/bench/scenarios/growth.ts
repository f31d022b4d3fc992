/**
 * Measures how time and memory scale, by running the main operations at a typical size and at ten
 * times that size. Worse than linear growth suggests a quadratic algorithm. Requests over a limit
 * must be rejected quickly, whatever their size.
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { KiB } from '../../../src/runtime/bytes.js';
import { KvError } from '../../../src/runtime/errors.js';
import { writeDump } from '../../../src/cli/kv/load-dump.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { printTable } from '../../../src/cli/output.js';
import { QuorateClient } from '../../../src/client/index.js';
import { median } from '../median.js';
import { readRssMiB } from '../process-figures.js';

const sizeFactor = 10;
/**
 * A row is flagged if the time per unit of work grows by more than this factor at the larger size.
 */
const unitCostGrowthMax = 1.5;
const putConcurrency = 500;

interface BenchContext {
  readonly cluster: LocalCluster;
  readonly client: QuorateClient;
}

interface GrowthCase {
  readonly name: string;
  /** The typical workload size. The case runs at this size and at ten times this size. */
  readonly usual: number;
  /** Setup that is excluded from the timing. */
  readonly prepare?: (bench: BenchContext, size: number) => Promise<void>;
  readonly run: (bench: BenchContext, size: number) => Promise<void>;
}

const growthCases: readonly GrowthCase[] = [
  {
    name: 'keys written',
    usual: 5000,
    run: ({ client }, size) => writeKeys(client, 'written', size),
  },
  {
    name: 'keys dumped',
    usual: 5000,
    prepare: ({ client }, size) => writeKeys(client, `dumped-${size}`, size),
    run: async ({ client }, size) => {
      const prefix = Buffer.from(`dumped-${size}/`);
      const records = await writeDump(client, () => Promise.resolve(), { prefix });
      if (records !== size) throw new Error(`${records} of ${size} keys were dumped`);
    },
  },
  {
    name: 'KiB of one value, put and got',
    usual: 100,
    run: async ({ client }, size) => {
      const key = Buffer.from('large');
      await client.put({ key, value: Buffer.alloc(size * KiB, 'v') });
      await client.get({ key });
    },
  },
  {
    name: 'operations in a batch',
    usual: 1000,
    run: async ({ client }, size) => {
      const value = Buffer.alloc(64, 'v');
      const results = await client.batch(
        Array.from({ length: size }, (_, n) => ({
          put: { key: Buffer.from(`batch/${n}`), value },
        })),
      );
      const failed = results.find(({ error }) => error);
      if (failed !== undefined) throw new Error(failed.error?.message);
    },
  },
  { name: 'slots in a migration', usual: 256, run: moveSlots },
  // This case runs last, because the server state left by its many clients would distort the other
  // cases.
  {
    name: 'connections, one read on each',
    usual: 50,
    run: async ({ cluster }, size) => {
      const clients = Array.from(
        { length: size },
        () => new QuorateClient({ endpoints: cluster.endpoints, timeoutMs: 40_000 }),
      );
      try {
        await Promise.all(clients.map((each) => each.get({ key: Buffer.from('large') })));
      } finally {
        for (const each of clients) each.close();
      }
    },
  },
];

async function writeKeys(client: QuorateClient, prefix: string, count: number): Promise<void> {
  const value = Buffer.alloc(256, 'v');
  for (let from = 0; from < count; from += putConcurrency)
    await Promise.all(
      Array.from({ length: Math.min(putConcurrency, count - from) }, (_, n) =>
        client.put({ key: Buffer.from(`${prefix}/${from + n}`), value }),
      ),
    );
}

/** Migrates the first `size` slots from their current shard to the other of the two shards. */
async function moveSlots({ client }: BenchContext, size: number): Promise<void> {
  const { slots } = await client.topology();
  const source = slots.find(({ first }) => first === 0)?.shardId ?? 1;
  const moves = [{ source, target: 3 - source, slots: [{ first: 0, last: size - 1 }] }];
  const { issued } = await client.changeCluster({ kind: 'startMigrations', moves });
  const [id] = (JSON.parse(issued) as { migrations: number[] }).migrations;
  for (;;) {
    const { migrations } = await client.topology();
    const found = migrations.find(({ migrationId }) => migrationId === id);
    if (found?.state === 'done') return;
    if (found !== undefined && found.endedMs > 0)
      throw new Error(`the migration ${found.state}: ${found.reason}`);
    await sleep(20);
  }
}

interface Measurement {
  /** Median duration of the case. */
  readonly ms: number;
  /** Total resident memory of all nodes at the end of the case, in MiB. */
  readonly mib: number;
}

async function measureCase(
  bench: BenchContext,
  { prepare, run }: GrowthCase,
  size: number,
  turns: number,
): Promise<Measurement> {
  await prepare?.(bench, size);
  const times: number[] = [];
  for (let turn = 0; turn < turns; turn++) {
    const startedMs = performance.now();
    await run(bench, size);
    times.push(performance.now() - startedMs);
  }
  const { cluster } = bench;
  const mib = cluster.nodes.reduce((sum, { node }) => sum + readRssMiB(cluster.pid(node)), 0);
  return { ms: median(times), mib };
}

async function compareSizes(
  bench: BenchContext,
  each: GrowthCase,
  turns: number,
): Promise<string[]> {
  const usual = await measureCase(bench, each, each.usual, turns);
  const large = await measureCase(bench, each, each.usual * sizeFactor, turns);
  const growth = large.ms / usual.ms / sizeFactor;
  return [
    each.name,
    `${each.usual} / ${each.usual * sizeFactor}`,
    `${usual.ms.toFixed(0)} / ${large.ms.toFixed(0)}`,
    `${growth.toFixed(2)}${growth > unitCostGrowthMax ? ' FASTER THAN ITS WORK' : ''}`,
    `${usual.mib.toFixed(0)} / ${large.mib.toFixed(0)}`,
  ];
}

/** Measures how quickly requests of ten times the size limit are rejected. */
async function measureOversizedPutRejection({ client }: BenchContext): Promise<void> {
  const startedMs = performance.now();
  const value = Buffer.alloc(sizeFactor * KiB * KiB);
  const refusal = await client.put({ key: Buffer.from('k'), value }).then(
    () => 'was taken',
    (error: unknown) => (error instanceof KvError ? error.code : String(error)),
  );
  const ms = performance.now() - startedMs;
  console.log(`\na value of 10 MiB, ten times the limit: ${refusal} after ${ms.toFixed(0)} ms`);
  if (refusal !== 'KV_TOO_LARGE') throw new Error('a value over the limit has to be refused');
}

export async function measureGrowth({ turns }: { readonly turns: number }): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-growth-'));
  const flags = { 'log-level': 'warn' };
  const ports = { basePort: 0, startMsMax: 180_000 };
  const cluster = await LocalCluster.start({ nodes: 3, shards: 2, directory, ...ports, flags });
  const client = new QuorateClient({ endpoints: cluster.endpoints, timeoutMs: 40_000 });
  const bench = { cluster, client };
  const rows: string[][] = [];
  const failed: string[] = [];
  try {
    await writeKeys(client, 'warm-up', 20_000);
    for (const each of growthCases) {
      const row = await compareSizes(bench, each, turns).catch((error: unknown) => {
        failed.push(each.name);
        return [
          each.name,
          `${each.usual} / ${each.usual * sizeFactor}`,
          `FAILED: ${String(error)}`,
        ];
      });
      rows.push(row.map((cell) => cell.split('\n')[0] ?? ''));
    }
    printTable(['work', 'size', 'ms', 'time for each unit, x', 'MiB of 3 nodes'], rows);
    await measureOversizedPutRejection(bench);
    if (failed.length > 0) throw new Error(`ten times the work fails: ${failed.join(', ')}`);
  } finally {
    client.close();
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  }
}
