/**
 * Measures three nodes with default options whose round trips are 10, 40 and 150 ms: the latency of
 * requests, the elections, and how much of the longest link each bulk transfer uses.
 */
import { randomBytes } from 'node:crypto';
import { mkdtempSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { printTable } from '../../../src/cli/output.js';
import { QuorateClient, slotOf } from '../../../src/client/index.js';
import { KiB, MiB } from '../../../src/runtime/bytes.js';
import { sumBy } from '../../../src/runtime/collections.js';
import { slotCount } from '../../../src/slots/slot.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { shapeLinks, type Distance } from '../../../src/testing/network/distances.js';
import { LoopbackNetwork } from '../../../src/testing/network/loopback.js';
import { RespConnection, type Words } from '../load/resp-connection.js';
import { median } from '../median.js';

/** With a faster link, the CPU that the three nodes share would limit all transfers. */
const link = { kilobitsPerSecond: 100_000, jitterMs: 1 };
const linkBytesPerSecond = (link.kilobitsPerSecond * 1000) / 8;
/** The node id that this process has in the simulated network when it acts as a distant client. */
const distantClientId = 4;
const distances: readonly Distance[] = [
  { between: [1, 2], roundTripMs: 10, ...link },
  { between: [2, 3], roundTripMs: 40, ...link },
  { between: [1, 3], roundTripMs: 150, ...link },
  { between: [1, distantClientId], roundTripMs: 150, ...link },
];
/** Shard 1 owns the lower half of the slots, and shard 2 the upper half. */
const leaders = [
  { shard: 1, node: 1 },
  { shard: 2, node: 3 },
];
/** The keys of one measurement lie in a range of this many slots. */
const rangeSlots = 512;
const migratedRange = 0;
const shard1Range = rangeSlots;
const shard2Range = slotCount - rangeSlots;
const valueBytes = 64 * KiB;
const writerCount = 128;
const transferMib = 64;
/** A follower that has missed this much still catches up from the leader's log. */
const missedLogMib = 24;
const pipelineLength = 10_000;
const latencySamples = 15;
const idleMs = 10_000;
const timeoutMs = 45_000;

type Row = readonly [figure: string, measured: string];

export async function measureDistance({ scale }: { readonly scale: number }): Promise<void> {
  const network = new LoopbackNetwork();
  await network.shape(shapeLinks([1, 2, 3, distantClientId], distances));
  const cluster = await LocalCluster.start({
    nodes: 3,
    shards: leaders.length,
    directory: mkdtempSync(join(tmpdir(), 'quorate-distance-')),
    isTemporary: true,
    basePort: 0,
    redis: true,
    network,
    startMsMax: timeoutMs,
    nodeEnvironment: (node) => ({ QUORATE_ZONE: `zone-${node}` }),
  });
  console.log(
    'Round trips: 10 ms between nodes 1 and 2, 40 ms between 2 and 3, and 150 ms between 1 and 3.\n' +
      `Each link carries ${(linkBytesPerSecond / MiB).toFixed(1)} MiB/s in each direction.\n`,
  );
  const rows: Row[] = [];
  try {
    for await (const row of measureRows(cluster, network, Math.ceil(transferMib * scale)))
      rows.push(row);
  } finally {
    printTable(['figure', 'measured'], rows);
    await cluster.stop();
  }
}

async function* measureRows(
  cluster: LocalCluster,
  network: LoopbackNetwork,
  mib: number,
): AsyncGenerator<Row> {
  await cluster.admin.changeCluster({ kind: 'setLeaders', leaders });
  await cluster.waitFor('every shard has its preferred leader', timeoutMs, async () => {
    const actual = await cluster.leaders();
    return leaders.every(({ shard, node }) => actual.get(shard) === node);
  });
  const startTerms = await sumTerms(cluster);
  await sleep(idleMs);
  const idleTerms = await sumTerms(cluster);
  yield [`elections in ${idleMs / 1000} idle seconds`, String(idleTerms - startTerms)];
  yield* measureLatencies(cluster);
  const sets = listKeys(shard1Range, pipelineLength).map((key) => ['SET', key, 'v']);
  const seconds = await withRedis(cluster, 3, (redis) => timeSeconds(() => redis.run(sets)));
  yield [
    'one pipeline of small SETs, forwarded over 150 ms',
    `${Math.round(sets.length / seconds)} /s`,
  ];
  yield [
    'SETs of 64 KiB, forwarded over 150 ms',
    await measureSets(cluster, 3, migratedRange, mib),
  ];
  yield* measureMigration(cluster);
  yield ['elections under these loads', String((await sumTerms(cluster)) - idleTerms)];
  yield await measureCatchUp(cluster, missedLogMib);
  yield await measureCatchUp(cluster, mib);
  network.registerProcess(distantClientId, process.pid);
  yield [
    'puts of 64 KiB by a library client 150 ms away',
    await measureDistantClient(cluster, mib),
  ];
}

async function* measureLatencies(cluster: LocalCluster): AsyncGenerator<Row> {
  const [first = ''] = listKeys(shard1Range, 1);
  const [second = ''] = listKeys(shard2Range, 1);
  const cases: readonly (readonly [name: string, node: number, command: Words])[] = [
    ['SET at a leader 10 ms from its nearest follower', 1, ['SET', first, 'v']],
    ['GET at that leader', 1, ['GET', first]],
    ['SET at a node 150 ms from that leader', 3, ['SET', first, 'v']],
    ['SET at a leader 40 ms from its nearest follower', 3, ['SET', second, 'v']],
    ['MSET across both leaders', 1, ['MSET', first, 'v', second, 'v']],
  ];
  for (const [name, node, command] of cases) {
    const samples: number[] = [];
    await withRedis(cluster, node, async (redis) => {
      for (let n = 0; n < latencySamples; n++)
        samples.push(await timeSeconds(() => redis.run([command])));
    });
    yield [name, `${(1000 * median(samples)).toFixed(0)} ms`];
  }
}

/** Writes incompressible values through the plain Redis port of a node, and returns the rate. */
async function measureSets(
  cluster: LocalCluster,
  node: number,
  firstSlot: number,
  mib: number,
): Promise<string> {
  const keys = listKeys(firstSlot, (mib * MiB) / valueBytes).values();
  return measureWriters(mib, () =>
    withRedis(cluster, node, async (redis) => {
      for (const key of keys)
        await redis.run([['SET', key, randomBytes(valueBytes).toString('latin1')]]);
    }),
  );
}

async function measureDistantClient(cluster: LocalCluster, mib: number): Promise<string> {
  const client = new QuorateClient({
    endpoints: [cluster.node(1).advertisedClientAddress],
    timeoutMs,
  });
  const keys = listKeys(shard1Range, (mib * MiB) / valueBytes).values();
  try {
    await client.put({ key: Buffer.from('warm-up'), value: Buffer.of(0) });
    return await measureWriters(mib, async () => {
      for (const key of keys)
        await client.put({ key: Buffer.from(key), value: randomBytes(valueBytes) });
    });
  } finally {
    client.close();
  }
}

async function measureWriters(mib: number, write: () => Promise<void>): Promise<string> {
  const seconds = await timeSeconds(() => Promise.all(Array.from({ length: writerCount }, write)));
  return formatRate(mib * MiB, seconds);
}

async function* measureMigration(cluster: LocalCluster): AsyncGenerator<Row> {
  const { admin } = cluster;
  const slots = [{ first: migratedRange, last: migratedRange + rangeSlots - 1 }];
  await admin.changeCluster({ kind: 'startMigrations', moves: [{ source: 1, target: 2, slots }] });
  const seconds = await timeSeconds(() =>
    cluster.waitFor('the migration has ended', timeoutMs, async () => {
      return (await cluster.fetchTopology(1)).migrations.some(({ endedMs }) => endedMs > 0);
    }),
  );
  const [migration] = (await cluster.fetchTopology(1)).migrations;
  if (migration?.state !== 'done') throw new Error(`the migration failed: ${migration?.reason}`);
  yield ['migration over 150 ms, with its handovers', formatRate(migration.bytes, seconds)];
  yield ['its longest freeze', `${migration.freezeMsMax} ms`];
}

/**
 * Measures how fast node 3 catches up on missed writes. The first and last 10 % of the transfer are
 * excluded, so that the node's startup time does not count.
 */
async function measureCatchUp(cluster: LocalCluster, mib: number): Promise<Row> {
  const countSnapshots = (): Promise<number> =>
    readMetric(cluster, 1, 'quorate_shard_snapshots_sent_total{shard="1"}');
  const readApplied = async (node: number): Promise<number> =>
    (await cluster.status(node))?.groups.find(({ groupId }) => groupId === 1)?.appliedIndex ?? 0;
  const waitForShare = async (share: number): Promise<{ bytes: number; ms: number }> => {
    let bytes = 0;
    await cluster.waitFor('node 3 receives what it has missed', timeoutMs, async () => {
      bytes = await readMetric(cluster, 3, 'quorate_peer_received_bytes_total');
      return bytes >= share * mib * MiB;
    });
    return { bytes, ms: performance.now() };
  };
  await cluster.terminate(3);
  await measureSets(cluster, 1, shard1Range, mib);
  const [snapshots, applied] = [await countSnapshots(), await readApplied(1)];
  cluster.startNode(3);
  await cluster.waitFor(
    'node 3 answers',
    timeoutMs,
    async () => (await cluster.status(3)) !== undefined,
  );
  const [start, end] = [await waitForShare(0.1), await waitForShare(0.9)];
  await cluster.waitFor(
    'node 3 has caught up',
    timeoutMs,
    async () => (await readApplied(3)) >= applied,
  );
  const source = (await countSnapshots()) > snapshots ? 'a snapshot' : 'the log';
  return [
    `catch-up of ${mib} MiB from ${source} over 150 ms`,
    formatRate(end.bytes - start.bytes, (end.ms - start.ms) / 1000),
  ];
}

async function readMetric(cluster: LocalCluster, node: number, series: string): Promise<number> {
  const page = await (await fetch(`http://${cluster.node(node).httpAddress}/metrics`)).text();
  const line = page.split('\n').find((each) => each.startsWith(`${series} `));
  return Number(line?.slice(series.length));
}

/** Sums the terms of all groups, which rises with every election. */
async function sumTerms(cluster: LocalCluster): Promise<number> {
  const { groups } = await cluster.admin.status(cluster.node(2).clientAddress);
  return sumBy(groups, ({ term }) => term);
}

function listKeys(firstSlot: number, count: number): readonly string[] {
  const keys: string[] = [];
  for (let n = 0; keys.length < count; n++) {
    const offset = slotOf(Buffer.from(`key-${n}`)) - firstSlot;
    if (offset >= 0 && offset < rangeSlots) keys.push(`key-${n}`);
  }
  return keys;
}

async function withRedis<T>(
  cluster: LocalCluster,
  node: number,
  use: (redis: RespConnection) => Promise<T>,
): Promise<T> {
  const redis = new RespConnection(cluster.node(node).redisPlainAddress);
  try {
    return await use(redis);
  } finally {
    redis.close();
  }
}

async function timeSeconds(work: () => Promise<unknown>): Promise<number> {
  const startMs = performance.now();
  await work();
  return (performance.now() - startMs) / 1000;
}

function formatRate(bytes: number, seconds: number): string {
  const percent = (100 * bytes) / seconds / linkBytesPerSecond;
  return `${(bytes / MiB / seconds).toFixed(1)} MiB/s, ${percent.toFixed(0)} % of the link`;
}
