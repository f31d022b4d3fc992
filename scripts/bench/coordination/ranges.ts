/** `--only ranges` measures sorted pages and KEYS, which both read the key index. */
import { randomInt } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import type { LocalCluster } from '../../../src/testing/local-cluster.js';
import { rpc } from '../../../src/wire/rpc.js';
import { RatioTable, scaleCount, type RoundOptions } from '../compare/rounds.js';
import { buildKey, deriveValue } from '../load/key-space.js';
import { encodeCommands, RespConnection } from '../load/resp-connection.js';
import { sumMetric } from '../node-metrics.js';
import { sumCpuSeconds, waitUntilIdle } from '../process-figures.js';
import { withSystem } from '../stores/compared-store.js';
import { startEtcd } from '../stores/etcd-cluster.js';
import { startProbedCluster } from '../stores/quorate-cluster.js';
import { etcdMethods } from './etcd-methods.js';
import { withConnections, type GrpcConnection } from './grpc-connection.js';

/** The main cases read from this many keys, before scaling. */
const largeKeyCount = 1_000_000;
/** A store with this many keys shows how the cost of a page depends on the key count. */
const smallKeyCount = 100_000;
const shards = 4;
const pageLength = 10;
/** The keys are loaded in batches of this size. */
const keysPerBatch = 500;
/** This many batches are loaded at once. */
const batchesInFlight = 8;
const backgroundWorkTimeoutMs = 300_000;
/** All keys start with `key-`, so this bound follows the last of them. */
const rangeEnd = Buffer.from('key.');

/** The CPU milliseconds that all nodes spend on one call, for each round. */
type Rounds = readonly number[];

export const listPids = (cluster: LocalCluster): readonly number[] =>
  cluster.ids.map((node) => cluster.pid(node) ?? 0);

/** Returns a random key that lies in the first half of the keys, so that a whole page follows it. */
function pickStartKey(): Buffer {
  return Buffer.from(
    `key-0000${randomInt(2 ** 31)
      .toString(16)
      .padStart(8, '0')}`,
  );
}

export async function measureCpu(
  pids: readonly number[],
  { seconds, turns }: RoundOptions,
  call: () => Promise<unknown>,
): Promise<Rounds> {
  await waitUntilIdle(pids, backgroundWorkTimeoutMs);
  const rounds: number[] = [];
  for (let turn = 0; turn <= turns; turn++) {
    const [before, endMs] = [sumCpuSeconds(pids), performance.now() + seconds * 1000];
    let calls = 0;
    for (; performance.now() < endMs; calls++) await call();
    rounds.push(((sumCpuSeconds(pids) - before) * 1000) / calls);
  }
  // The first round is the warm-up.
  return rounds.slice(1);
}

function checkPageLength(length: number): void {
  if (length !== pageLength) throw new Error(`a page has ${length} keys instead of ${pageLength}`);
}

async function readPage(connection: GrpcConnection, start: Uint8Array): Promise<void> {
  let length = 0;
  await new Promise<void>((resolve, reject) => {
    connection.open(
      rpc.range,
      { start, end: rangeEnd, limit: pageLength },
      {
        onReply: ({ kvs = [] }) => (length += kvs.length),
        onEnd: (error) => (error === undefined ? resolve() : reject(error)),
      },
    );
  });
  checkPageLength(length);
}

function withConnection<T>(
  cluster: LocalCluster,
  use: (connection: GrpcConnection) => Promise<T>,
): Promise<T> {
  return withConnections(cluster.node(1).clientAddress, (connect) => use(connect()));
}

function measurePages(
  cluster: LocalCluster,
  options: RoundOptions,
  pickStart = pickStartKey,
): Promise<Rounds> {
  return withConnection(cluster, (connection) =>
    measureCpu(listPids(cluster), options, () => readPage(connection, pickStart())),
  );
}

/** Each call of KEYS has a new prefix, which about 15 of a million keys have. */
async function measureKeysCommand(cluster: LocalCluster, options: RoundOptions): Promise<Rounds> {
  const connection = new RespConnection(cluster.node(1).redisAddress);
  try {
    return await measureCpu(listPids(cluster), options, async () => {
      const pattern = `${pickStartKey().toString().slice(0, -4)}*`;
      const { error } = await connection.send(encodeCommands([['KEYS', pattern]]));
      if (error !== undefined) throw new Error(error);
    });
  } finally {
    connection.close();
  }
}

/** Puts or deletes keys in batches. They have no sessions, which would expire during a measurement. */
function writeKeys(
  cluster: LocalCluster,
  numbers: readonly number[],
  kind: 'put' | 'delete',
): Promise<unknown> {
  let next = 0;
  const sendBatches = async (connection: GrpcConnection): Promise<void> => {
    while (next < numbers.length) {
      const operations = numbers
        .slice(next, (next += keysPerBatch))
        .map((n) => ({ [kind]: { key: buildKey(n), value: deriveValue(n) } }));
      const { results = [] } = await connection.call(rpc.batch, { operations });
      const failure = results.find(({ error }) => error)?.error;
      if (failure) throw new Error(`a ${kind} failed: ${failure.message}`);
    }
  };
  return withConnection(cluster, (connection) =>
    Promise.all(Array.from({ length: batchesInFlight }, () => sendBatches(connection))),
  );
}

const listNumbers = (length: number): readonly number[] => Array.from({ length }, (_, n) => n);

function withLoadedCluster<T>(
  keyCount: number,
  use: (cluster: LocalCluster) => Promise<T>,
): Promise<T> {
  const start = async (directory: string): Promise<LocalCluster> =>
    (await startProbedCluster(directory, { shards, redis: true })).cluster;
  return withSystem(start, async (cluster) => {
    await writeKeys(cluster, listNumbers(keyCount), 'put');
    await waitForIndexes(cluster);
    return use(cluster);
  });
}

/** Runs `work` beside a client that puts a key every 20 ms, and prints that client's longest wait. */
export function runBesideBystander<T>(
  cluster: LocalCluster,
  name: string,
  work: () => Promise<T>,
): Promise<T> {
  return withConnection(cluster, async (connection) => {
    const put = (): Promise<unknown> =>
      connection.call(rpc.put, { key: Buffer.from('other'), value: rangeEnd });
    await put();
    const startMs = performance.now();
    const state = { isWorking: true, longestMs: 0 };
    const keepPutting = async (): Promise<void> => {
      for (; state.isWorking; await sleep(20)) {
        const sentMs = performance.now();
        await put();
        state.longestMs = Math.max(state.longestMs, performance.now() - sentMs);
      }
    };
    const [result] = await Promise.all([
      work().finally(() => (state.isWorking = false)),
      keepPutting(),
    ]);
    const seconds = ((performance.now() - startMs) / 1000).toFixed(1);
    console.log(
      `${name}: ${seconds} s; the slowest put of another client took ${state.longestMs.toFixed(0)} ms`,
    );
    return result;
  });
}

export async function waitForIndexes(cluster: LocalCluster): Promise<void> {
  await cluster.waitFor('the key indexes', backgroundWorkTimeoutMs, async () => {
    await sleep(500);
    return (await sumMetric(cluster, 'quorate_key_index_builds')) === 0;
  });
}

/** Deletes the first eighth of the keys, and measures the page that starts before their tombstones. */
async function measureAfterDeletes(
  cluster: LocalCluster,
  keyCount: number,
  options: RoundOptions,
): Promise<Rounds> {
  const deleted = listNumbers(keyCount).filter((n) => buildKey(n).toString() < 'key-00002');
  await writeKeys(cluster, deleted, 'delete');
  await waitUntilIdle(listPids(cluster), backgroundWorkTimeoutMs);
  return runBesideBystander(cluster, `pages behind ${deleted.length} deleted keys`, () =>
    measurePages(cluster, options, () => Buffer.from('key-')),
  );
}

function measureEtcd(keyCount: number, options: RoundOptions): Promise<Rounds> {
  return withSystem(startEtcd, async (store) => {
    await store.loadKeys(keyCount);
    return withConnections(store.addresses[0] ?? '', (connect) => {
      const connection = connect();
      return measureCpu(store.pids, options, async () => {
        const request = { key: pickStartKey(), end: rangeEnd, limit: pageLength };
        checkPageLength((await connection.call(etcdMethods.range, request)).kvs.length);
      });
    });
  });
}

export async function measureRanges(options: RoundOptions): Promise<void> {
  const table = new RatioTable(options, `${shards} shards`);
  const addRow = (
    name: string,
    rounds: Rounds,
    comparedWith: string,
    bases: Rounds,
    target?: number,
  ): void => {
    const pairs = rounds.map((measured, n) => ({ measured, base: bases[n] ?? NaN }));
    table.add({ name, comparedWith, unit: 'ms CPU', target }, pairs);
  };
  const [large, small] = [scaleCount(largeKeyCount, options), scaleCount(smallKeyCount, options)];
  const name = `page of ${pageLength} from ${large} keys`;
  const pages = await withLoadedCluster(large, async (cluster) => {
    const largePages = await measurePages(cluster, options);
    addRow(
      'KEYS with a new prefix',
      await measureKeysCommand(cluster, options),
      'a page',
      largePages,
    );
    addRow(
      'page behind the deleted keys',
      await measureAfterDeletes(cluster, large, options),
      'another page',
      largePages,
    );
    return largePages;
  });
  const smallPages = await withLoadedCluster(small, (cluster) => measurePages(cluster, options));
  addRow(name, pages, `from ${small} keys`, smallPages, 2);
  addRow(name, pages, 'etcd', await measureEtcd(large, options));
  table.print();
}
