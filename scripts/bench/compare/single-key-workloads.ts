/**
 * `npm run bench -- --vs etcd` runs the same load against Quorate and etcd in alternating rounds,
 * each on fresh data directories. Only the ratio within a round is meaningful, because absolute
 * figures depend on the machine. It verifies that each put was applied and that each get returned a
 * value.
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { printTable } from '../../../src/cli/output.js';
import { runRpcLoad, type RpcLoad } from '../load/h2load.js';
import { median } from '../median.js';
import { requirePrograms } from '../required-programs.js';
import { readCpuSeconds } from '../process-figures.js';
import { generateLoad } from '../load/load-process.js';
import { startEtcd } from '../stores/etcd-cluster.js';
import { startQuorate } from '../stores/quorate-cluster.js';
import type { ComparedStore } from '../stores/compared-store.js';
import { warmUpCpuSeconds, warmUpSeconds } from '../warm-up.js';

export interface ComparisonOptions {
  /** Number of rounds per case. The median is reported. */
  readonly turns: number;
  /** Scale factor for the request count of each case. Smaller values are faster but noisier. */
  readonly scale: number;
  /** If set, only the cases whose name contains this text run. */
  readonly only: string | undefined;
}

export interface ComparisonCase {
  readonly name: string;
  readonly operation: 'put' | 'get';
  readonly connections: number;
  /** Requests in flight on each connection. */
  readonly streams: number;
  /** Number of request bodies. Each has its own key and its own h2load process. */
  readonly bodies: number;
  /** Total number of requests in one round. */
  readonly calls: number;
  /** Target ratio of Quorate's throughput to the other store's. */
  readonly bar: number;
}

export const comparisonCases: readonly ComparisonCase[] = [
  {
    name: 'put 1 x 1',
    operation: 'put',
    connections: 1,
    streams: 1,
    bodies: 1,
    calls: 6000,
    bar: 1.1,
  },
  {
    name: 'put 64 x 1',
    operation: 'put',
    connections: 64,
    streams: 1,
    bodies: 1,
    calls: 40_000,
    bar: 2,
  },
  {
    name: 'put 64 x 16',
    operation: 'put',
    connections: 64,
    streams: 16,
    bodies: 1,
    calls: 80_000,
    bar: 3,
  },
  {
    name: 'put 64 x 16, 8 keys',
    operation: 'put',
    connections: 64,
    streams: 16,
    bodies: 8,
    calls: 80_000,
    bar: 3,
  },
  {
    name: 'put 1000 x 1',
    operation: 'put',
    connections: 1000,
    streams: 1,
    bodies: 1,
    calls: 40_000,
    bar: 1.7,
  },
  {
    name: 'get 1 x 1',
    operation: 'get',
    connections: 1,
    streams: 1,
    bodies: 1,
    calls: 8000,
    bar: 1.5,
  },
  {
    name: 'get 64 x 1',
    operation: 'get',
    connections: 64,
    streams: 1,
    bodies: 1,
    calls: 60_000,
    bar: 3,
  },
  {
    name: 'get 64 x 16',
    operation: 'get',
    connections: 64,
    streams: 16,
    bodies: 1,
    calls: 100_000,
    bar: 4,
  },
];

const putValue = Buffer.alloc(256, 'v');
/** Fraction of a case's requests in each warm-up burst, which uses separate keys. */
const warmUpFraction = 1 / 8;

export interface RoundMeasurement {
  /** Throughput in operations per second. */
  readonly perSecond: number;
  /** CPU time per operation in microseconds, summed over all nodes. */
  readonly cpuUs: number;
  /** Median request latency in microseconds. */
  readonly p50Us: number;
  readonly p99Us: number;
}

/**
 * Target ratios of Quorate's batched throughput to etcd's best throughput. Batches use the
 * streaming Pipeline RPC, as the client library does.
 */
const batchTargetRatios = { put: 3, get: 10 };
const batchSeconds = 8;

/** Returns 16-byte keys, each in a different slot. */
const generateKeys = (name: 'race' | 'warm', count: number): string[] =>
  Array.from({ length: count }, (_, n) => `${name}-key-${String(n).padStart(7, '0')}`);

/** Returns the total CPU seconds of the store's nodes. */
const sumCpuSeconds = (store: ComparedStore): number =>
  store.pids.reduce((sum, pid) => sum + readCpuSeconds(pid), 0);

export async function measureCase(
  store: ComparedStore,
  one: ComparisonCase,
  directory: string,
): Promise<RoundMeasurement> {
  const { operation, bodies, calls } = one;
  const isPut = operation === 'put';
  const keys = generateKeys('race', bodies);
  const load = await prepareLoad(keys, store, one, directory);
  const [appliedBefore, cpuBefore] = [await store.countAppliedPuts(keys), sumCpuSeconds(store)];
  const { seconds, p50Us, p99Us, replyBytes } = await runRpcLoad({ ...load, calls });
  const cpuUs = ((sumCpuSeconds(store) - cpuBefore) * 1e6) / calls;
  const applied = (await store.countAppliedPuts(keys)) - appliedBefore;
  if (applied !== (isPut ? calls : 0))
    throw new Error(`${store.name}: ${calls} calls answered, ${applied} puts applied`);
  if (!isPut && replyBytes < calls * putValue.byteLength)
    throw new Error(`${store.name}: ${calls} gets brought ${replyBytes} bytes: values are missing`);
  return { perSecond: calls / seconds, cpuUs, p50Us, p99Us };
}

/** Creates the keys for a load before it is measured. */
async function prepareLoad(
  keys: readonly string[],
  store: ComparedStore,
  { operation, connections, streams }: ComparisonCase,
  directory: string,
): Promise<Omit<RpcLoad, 'calls'>> {
  const puts = {
    addresses: store.addresses.slice(0, 1),
    hasTls: store.hasTls === true,
    token: store.token,
    path: store.putPath,
    bodies: keys.map((key) => store.encodePutRequest(key, putValue)),
    connections,
    streams,
    directory,
  };
  // Avoid the client library here: closing its session would advance the slot's revision counter,
  // which `countAppliedPuts` would count as a put.
  await runRpcLoad({ ...puts, calls: keys.length, connections: keys.length, streams: 1 });
  if (operation === 'put') return puts;
  return { ...puts, path: store.getPath, bodies: keys.map((key) => store.encodeGetRequest(key)) };
}

export async function warmUp(
  store: ComparedStore,
  one: ComparisonCase,
  directory: string,
): Promise<void> {
  const load = await prepareLoad(generateKeys('warm', one.bodies), store, one, directory);
  const share = Math.ceil((one.calls * warmUpFraction) / one.bodies) * one.bodies;
  const calls = Math.max(one.connections, share);
  const [end, cpuEnd] = [
    performance.now() + warmUpSeconds * 1000,
    sumCpuSeconds(store) + warmUpCpuSeconds,
  ];
  while (performance.now() < end || sumCpuSeconds(store) < cpuEnd)
    await runRpcLoad({ ...load, calls });
}

function runRound(start: StartStore, one: ComparisonCase): Promise<RoundMeasurement> {
  return withStore(start, async (store, directory) => {
    await warmUp(store, one, directory);
    return measureCase(store, one, directory);
  });
}

type StartStore = (directory: string) => Promise<ComparedStore>;

/** Runs a store in a temporary directory, which is removed afterwards. */
export async function withStore<T>(
  start: StartStore,
  work: (store: ComparedStore, directory: string) => Promise<T>,
): Promise<T> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-race-'));
  try {
    const store = await start(directory);
    try {
      return await work(store, directory);
    } finally {
      await store.stop();
    }
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}

function formatRow(
  { name, bar }: Pick<ComparisonCase, 'name' | 'bar'>,
  ours: readonly RoundMeasurement[],
  theirs: readonly RoundMeasurement[],
): string[] {
  const ratios = ours.map(({ perSecond }, n) => perSecond / (theirs[n]?.perSecond ?? Number.NaN));
  const ratio = median(ratios);
  const rate = (all: readonly RoundMeasurement[]): string =>
    Math.round(median(all.map(({ perSecond }) => perSecond))).toLocaleString('en');
  const ms = (all: readonly RoundMeasurement[], of: 'p50Us' | 'p99Us'): string =>
    formatNumber(median(all.map((each) => each[of])) / 1000, 2);
  const cpu = (all: readonly RoundMeasurement[]): string =>
    formatNumber(median(all.map(({ cpuUs }) => cpuUs)), 0);
  return [
    name,
    rate(theirs),
    rate(ours),
    formatRatios(ratios),
    `${bar.toFixed(1)} ${ratio >= bar ? 'met' : 'missed'}`,
    `${ms(theirs, 'p50Us')}, ${ms(ours, 'p50Us')}`,
    `${ms(theirs, 'p99Us')}, ${ms(ours, 'p99Us')}`,
    `${cpu(theirs)}, ${cpu(ours)}`,
  ];
}

/**
 * Compares Quorate's batches with the best result of the other store, whose protocol cannot batch
 * independent operations.
 */
async function compareBatches(
  operation: 'put' | 'get',
  turns: number,
  best: number,
  scale: number,
): Promise<string[]> {
  const results: RoundMeasurement[] = [];
  for (let turn = 0; turn < turns; turn++)
    results.push(
      await withStore(startQuorate, async (store) => {
        await warmUpBatches(store, operation);
        return measureBatches(store, operation, scale);
      }),
    );
  const theirs = results.map(() => ({ perSecond: best, cpuUs: NaN, p50Us: NaN, p99Us: NaN }));
  const bar = batchTargetRatios[operation];
  return formatRow(
    { name: `Pipeline ${operation}, 128 a batch; etcd's best`, bar },
    results,
    theirs,
  );
}

const batchLoadDefaults = {
  connections: 4,
  streams: 8,
  batch: 128,
  keys: 100_000,
  valueBytes: putValue.byteLength,
};

/** Warms up the batch path, and creates all keys. */
export async function warmUpBatches(store: ComparedStore, operation: 'put' | 'get'): Promise<void> {
  const spec = { ...batchLoadDefaults, endpoints: store.addresses.slice(0, 1) };
  await generateLoad({ ...spec, operation: 'put', seconds: 60, operationsMax: spec.keys });
  await generateLoad({ ...spec, operation, seconds: warmUpSeconds, operationsMax: 0 });
}

export async function measureBatches(
  store: ComparedStore,
  operation: 'put' | 'get',
  scale: number,
): Promise<RoundMeasurement> {
  const spec = { ...batchLoadDefaults, endpoints: store.addresses.slice(0, 1) };
  const before = sumCpuSeconds(store);
  const seconds = batchSeconds * Math.max(0.2, scale);
  const result = await generateLoad({ ...spec, operation, seconds, operationsMax: 0 });
  const cpuUs = ((sumCpuSeconds(store) - before) * 1e6) / result.operations;
  return { ...result, perSecond: result.operations / result.seconds, cpuUs };
}

const getThroughput = ({ perSecond }: RoundMeasurement): number => perSecond;

function printRow(row: string[]): string[] {
  process.stderr.write(`${row.slice(0, 5).join(' | ')}\n`);
  return row;
}

export const formatNumber = (figure: number, digits: number): string =>
  Number.isNaN(figure) ? '-' : figure.toFixed(digits);

/** Formats ratios as their median and range. */
export const formatRatios = (ratios: readonly number[]): string =>
  `${median(ratios).toFixed(2)} (${Math.min(...ratios).toFixed(2)} to ${Math.max(...ratios).toFixed(2)})`;

/** Scales a case's request count, rounded so that it divides evenly among the senders. */
export function scaleRequestCount(
  { bodies, connections, calls }: ComparisonCase,
  scale: number,
): number {
  const unit = bodies * connections;
  return Math.max(1, Math.round((calls * scale) / unit)) * unit;
}

export async function compareWithEtcd({ turns, scale, only }: ComparisonOptions): Promise<void> {
  requirePrograms({ etcd: 'etcd-server', h2load: 'nghttp2-client' });
  const rows: string[][] = [];
  const best = { put: 0, get: 0 };
  for (const each of comparisonCases.filter(
    ({ name }) => only === undefined || name.includes(only),
  )) {
    const calls = scaleRequestCount(each, scale);
    const [theirs, ours]: [RoundMeasurement[], RoundMeasurement[]] = [[], []];
    for (let turn = 0; turn < turns; turn++) {
      theirs.push(await runRound(startEtcd, { ...each, calls }));
      ours.push(await runRound(startQuorate, { ...each, calls }));
    }
    best[each.operation] = Math.max(best[each.operation], median(theirs.map(getThroughput)));
    rows.push(printRow(formatRow(each, ours, theirs)));
  }
  for (const operation of ['put', 'get'] as const)
    if (best[operation] > 0)
      rows.push(printRow(await compareBatches(operation, turns, best[operation], scale)));
  printTable(
    [
      'case',
      'etcd /s',
      'Quorate /s',
      'ratio (spread)',
      'goal',
      'p50 ms: etcd, Quorate',
      'p99 ms',
      'CPU us/op (3 nodes)',
    ],
    rows,
  );
}
