/** Measures whether a node overlaps its reads when the disk is slow and the data exceeds its caches. */
import { buildPreloadEnvironment, compileNativeHelper } from '../../../jepsen/native.js';
import { enumerateKeys, limitDuration } from '../load/key-space.js';
import { runUnaryLoad } from '../load/unary-load.js';
import { quorateMethods } from '../stores/quorate-cluster.js';
import type { MeteredCluster } from './metered-cluster.js';
import { formatVerdict } from './report.js';

const readSeconds = 4;
const manyClients = 64;
const speedupTarget = 5;
const stallMsMax = 100;
/** One client gets at most this rate if each of its reads waits for the slow disk. */
const coldReadsPerSecondMax = 1000;

export interface SlowReadOptions {
  /** The directory in which the slow-disk library is compiled. */
  readonly directory: string;
  readonly keyCount: number;
  readonly engineMemoryMib: number;
}

/** Restarts the node on the slow disk, measures gets, and restarts it again. Returns the findings. */
export async function measureSlowReads(
  cluster: MeteredCluster,
  { directory, keyCount, engineMemoryMib }: SlowReadOptions,
): Promise<readonly string[]> {
  const problem = await compileNativeHelper(directory, 'slow-disk');
  if (problem !== undefined) throw new Error(`the slow disk cannot be built: ${problem}`);
  const flags = { 'engine-memory-mib': String(engineMemoryMib) };
  await cluster.restart(flags, buildPreloadEnvironment(directory, 'slow-disk'));
  // Each key is read once, so the record cache cannot answer. Consecutive numbers lie far apart.
  const unreadKeys = enumerateKeys(keyCount);
  const measureClients = async (
    connections: number,
  ): Promise<Record<'rate' | 'stallMs', number>> => {
    let rate = NaN;
    const { stallMs } = await cluster.measure(async () => {
      const { operations, failures, seconds } = await runUnaryLoad({
        addresses: cluster.local.endpoints,
        operation: 'get',
        path: quorateMethods.getPath,
        encodeRequest: quorateMethods.encodeGetRequest,
        connections,
        streams: 1,
        nextKey: limitDuration(unreadKeys, readSeconds),
      });
      if (failures > 0) throw new Error(`${failures} gets failed on the slow disk`);
      rate = operations / seconds;
    });
    return { rate, stallMs };
  };
  const one = await measureClients(1);
  const many = await measureClients(manyClients);
  await cluster.restart();
  const [speedup, stallMs] = [many.rate / one.rate, Math.max(one.stallMs, many.stallMs)];
  return [
    `Slow disk, ${engineMemoryMib} MiB of engine memory: one client gets ${one.rate.toFixed(0)} keys/s, ` +
      `and ${manyClients} clients get ${many.rate.toFixed(0)}.`,
    `Slow disk, ratio of the two: ${formatVerdict(speedup, 'at least', speedupTarget)}.`,
    `Slow disk, longest stall in ms: ${formatVerdict(stallMs, 'at most', stallMsMax)}.`,
    ...(one.rate > coldReadsPerSecondMax ? ['The caches answered many reads. Raise --mib.'] : []),
  ];
}
