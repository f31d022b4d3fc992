/**
 * How time and memory grow with the work: the main operations at a usual size and at ten times that. Ten times
 * the work may take ten times the time; more than that would be a loop in a loop somewhere. What is over a
 * limit has to be refused at once, however large it is.
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { KiB } from '../../src/bytes.js';
import { KvError } from '../../src/errors.js';
import { dump } from '../../src/cli/kv/load-dump.js';
import { LocalCluster } from '../../src/testing/local-cluster.js';
import { printTable } from '../../src/cli/output.js';
import { QuorateClient } from '../../src/client/index.js';
import { median } from './median.js';
import { rssMiB } from './process-figures.js';

const larger = 10;
/** Time for each unit of work, at ten times the size: above it the row is marked. */
const growthMax = 1.5;
const putsAtOnce = 500;

interface Bench {
  readonly cluster: LocalCluster;
  readonly client: QuorateClient;
}

interface Case {
  readonly name: string;
  readonly usual: number;
  /** Not measured. */
  readonly prepare?: (bench: Bench, size: number) => Promise<void>;
  readonly run: (bench: Bench, size: number) => Promise<void>;
}

const cases: readonly Case[] = [
  {
    name: 'keys written',
    usual: 5000,
    run: ({ client }, size) => putAll(client, 'written', size),
  },
  {
    name: 'keys dumped',
    usual: 5000,
    prepare: ({ client }, size) => putAll(client, `dumped-${size}`, size),
    run: async ({ client }, size) => {
      const prefix = Buffer.from(`dumped-${size}/`);
      const records = await dump(client, () => Promise.resolve(), { prefix });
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
  // Last: what is left of so many clients would disturb the others.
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

async function putAll(client: QuorateClient, prefix: string, count: number): Promise<void> {
  const value = Buffer.alloc(256, 'v');
  for (let from = 0; from < count; from += putsAtOnce)
    await Promise.all(
      Array.from({ length: Math.min(putsAtOnce, count - from) }, (_, n) =>
        client.put({ key: Buffer.from(`${prefix}/${from + n}`), value }),
      ),
    );
}

/** To the other shard, from where they are. */
async function moveSlots({ client }: Bench, size: number): Promise<void> {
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

interface Measured {
  readonly ms: number;
  /** What all nodes have at the end. */
  readonly mib: number;
}

async function measure(
  bench: Bench,
  { prepare, run }: Case,
  size: number,
  turns: number,
): Promise<Measured> {
  await prepare?.(bench, size);
  const times: number[] = [];
  for (let turn = 0; turn < turns; turn++) {
    const startedMs = performance.now();
    await run(bench, size);
    times.push(performance.now() - startedMs);
  }
  const { cluster } = bench;
  const mib = cluster.nodes.reduce((sum, { node }) => sum + rssMiB(cluster.pid(node)), 0);
  return { ms: median(times), mib };
}

async function compare(bench: Bench, each: Case, turns: number): Promise<string[]> {
  const usual = await measure(bench, each, each.usual, turns);
  const large = await measure(bench, each, each.usual * larger, turns);
  const growth = large.ms / usual.ms / larger;
  return [
    each.name,
    `${each.usual} / ${each.usual * larger}`,
    `${usual.ms.toFixed(0)} / ${large.ms.toFixed(0)}`,
    `${growth.toFixed(2)}${growth > growthMax ? ' FASTER THAN ITS WORK' : ''}`,
    `${usual.mib.toFixed(0)} / ${large.mib.toFixed(0)}`,
  ];
}

/** Ten times what a request may bring: how long until it is refused. */
async function refusals({ client }: Bench): Promise<void> {
  const startedMs = performance.now();
  const value = Buffer.alloc(larger * KiB * KiB);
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
    await putAll(client, 'warm-up', 20_000);
    for (const each of cases) {
      const row = await compare(bench, each, turns).catch((error: unknown) => {
        failed.push(each.name);
        return [each.name, `${each.usual} / ${each.usual * larger}`, `FAILED: ${String(error)}`];
      });
      rows.push(row.map((cell) => cell.split('\n')[0] ?? ''));
    }
    printTable(['work', 'size', 'ms', 'time for each unit, x', 'MiB of 3 nodes'], rows);
    await refusals(bench);
    if (failed.length > 0) throw new Error(`ten times the work fails: ${failed.join(', ')}`);
  } finally {
    client.close();
    await cluster.stop();
    rmSync(directory, { recursive: true, force: true });
  }
}
