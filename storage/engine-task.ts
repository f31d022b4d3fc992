/**
 * Tasks are synchronous functions that the engine runs next to its data, so that bulk work does not
 * occupy the event loop. RocksDB runs a large task in a worker thread, which imports the task's
 * module. Small tasks, and all tasks of the memory engine, run on the calling thread.
 *
 *     export const countKeys: EngineTask<KeyRange, number> = {
 *       module: import.meta.url,
 *       name: 'countKeys',
 *       run: (store, range) => [...store.read(range)].length,
 *     };
 *
 * Inputs and results may cross threads by structured cloning. They must therefore be plain data, a
 * Buffer may arrive as a Uint8Array, and an exception may lose its class.
 */
import {
  EngineClosed,
  type EngineScan,
  type ExportAddress,
  type Pair,
  type RangeReader,
  type ScanTask,
} from './engine.js';

/** Keeps the state of the tasks of one scan, on the thread that reads the data. */
export class ScanSteps {
  private readonly steps = new Map<ExportAddress, unknown>();
  private readonly reader: RangeReader;

  constructor(reader: RangeReader) {
    this.reader = reader;
  }

  run<I, O>(task: ScanTask<I, O>, input: I): O {
    if (!this.steps.has(task)) this.steps.set(task, task.start(this.reader));
    return (this.steps.get(task) as (input: I) => O)(input);
  }
}

/** The values that this thread has, by address. Even a repeated `import()` costs more than a read. */
const loadedExports = new Map<string, unknown>();

const formatAddress = ({ module, name }: ExportAddress): string => `${name} of ${module}`;

/**
 * Lets this thread run a task without importing its module. The task may come from the node's bundle,
 * and a process that cannot start a worker thread may also lack a file descriptor for the import.
 * Returns the task's address without its functions, which cannot be sent to a thread.
 */
export function registerExport(task: ExportAddress): ExportAddress {
  loadedExports.set(formatAddress(task), task);
  return { module: task.module, name: task.name };
}

/** Imports the value at an address. The caller vouches for its type. */
export async function importExport<T>(address: ExportAddress): Promise<T> {
  const { module, name } = address;
  const key = formatAddress(address);
  const value = loadedExports.get(key) ?? ((await import(module)) as Record<string, unknown>)[name];
  if (value === undefined) throw new TypeError(`${module} does not export ${name}`);
  loadedExports.set(key, value);
  return value as T;
}

/** Returns the position of the first of the sorted `pairs` whose key is not below `key`. */
export function findFirstAtOrAfter(pairs: readonly Pair[], key: Uint8Array): number {
  let [low, high] = [0, pairs.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (Buffer.compare(pairs[middle]?.key ?? key, key) < 0) low = middle + 1;
    else high = middle;
  }
  return low;
}

/** Returns a reader of pairs that are in memory and sorted by key. */
function createArrayReader(pairs: readonly Pair[]): RangeReader {
  return {
    read: ({ start, end }) =>
      pairs.slice(findFirstAtOrAfter(pairs, start), findFirstAtOrAfter(pairs, end)),
  };
}

/**
 * Returns a scan of pairs that are in memory and sorted by key, which runs its tasks on the calling
 * thread. `assertUsable` throws if the engine is closed or has failed.
 */
export function createArrayScan(
  pairs: readonly Pair[],
  assertUsable: () => void,
  lookups: Pick<RangeReader, 'lookUpLatest'> = {},
): EngineScan {
  let steps: ScanSteps | undefined = new ScanSteps({ ...createArrayReader(pairs), ...lookups });
  return {
    run: async (task, input) => {
      assertUsable();
      if (steps === undefined) throw new EngineClosed('the scan is closed');
      return Promise.resolve(steps.run(task, input));
    },
    close: () => {
      steps = undefined;
      return Promise.resolve();
    },
  };
}
