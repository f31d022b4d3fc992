/** Runs tasks and scans against RocksDB. This is the side of rocks-tasks.ts that worker threads load. */
import type { RocksBatch, RocksLevel } from 'rocksdb';
import { importExport, ScanSteps } from './engine-task.js';
import type { EngineTask, ExportAddress, TaskStore, KeyRange, ScanTask } from './engine.js';
import { hashKey } from './key-hash.js';
import { transferWithResult } from './reply-transfers.js';
import { BindingError, callBinding, RocksRangeReader } from './rocks-range-reader.js';
import type { WorkerFunction } from './worker-pool.js';

const noOptions = {};

/** A failure of RocksDB is a value, because an exception loses its class between threads. */
export type TaskOutcome<O> =
  | { readonly kind: 'done'; readonly result: O }
  | { readonly kind: 'engineFailed'; readonly cause: unknown };

/** Tells the engine's caches what a task has written, in a form that is cheap to pass between threads. */
export interface TaskWrites {
  /** The `hashKey` of each key that was put or deleted. */
  readonly keyHashes: Uint32Array;
  /** The concatenated keys of the puts. */
  readonly putKeys: Uint8Array;
  readonly putKeyLengths: Uint32Array;
}

export interface TaskResult<O> extends TaskWrites {
  readonly output: O;
}

/** Runs `work`, and turns a BindingError into an outcome. Other exceptions pass through. */
export function catchBindingError<O>(work: () => O): TaskOutcome<O> {
  try {
    return { kind: 'done', result: work() };
  } catch (error) {
    if (error instanceof BindingError) return { kind: 'engineFailed', cause: error.cause };
    throw error;
  }
}

/** The native batch of this thread's tasks. It is reused, because only garbage collection frees its memory. */
const batches = new WeakMap<RocksLevel, RocksBatch>();

/** Runs a task on the calling thread, and writes its batch. */
export function executeTask<I, O>(
  db: RocksLevel,
  task: EngineTask<I, O>,
  { input, range }: { readonly input: I; readonly range: KeyRange },
): TaskResult<O> {
  const batch = batches.get(db) ?? db.batch();
  batches.set(db, batch);
  db.detachResource(batch);
  const keyHashes: number[] = [];
  const putKeys: Uint8Array[] = [];
  let reader: RocksRangeReader | undefined;
  const store: TaskStore = {
    read: (part) => (reader ??= new RocksRangeReader(db, range)).read(part),
    put: (key, value) => {
      keyHashes.push(hashKey(key));
      putKeys.push(key);
      batch._put(key, value, noOptions);
    },
    delete: (key) => {
      keyHashes.push(hashKey(key));
      batch._del(key, noOptions);
    },
  };
  try {
    const output = task.run(store, input);
    if (keyHashes.length > 0)
      callBinding(() => {
        batch._writeSync({ sync: false });
      });
    return {
      output,
      keyHashes: Uint32Array.from(keyHashes),
      putKeys: transferWithResult(Buffer.concat(putKeys)),
      putKeyLengths: Uint32Array.from(putKeys.map(({ length }) => length)),
    };
  } finally {
    batch._clear();
    reader?.close();
  }
}

interface TaskCall {
  readonly task: ExportAddress;
  readonly input: unknown;
}

export const runTaskInThread: WorkerFunction<
  TaskCall & { readonly range: KeyRange },
  TaskOutcome<TaskResult<unknown>>
> = {
  module: import.meta.url,
  name: 'runTaskInThread',
  run: async (db, call) => {
    const task = await importExport<EngineTask<unknown, unknown>>(call.task);
    return catchBindingError(() => executeTask(db, task, call));
  },
};

/** The scans that are open in this thread, by id. */
const scans = new Map<number, { readonly reader: RocksRangeReader; readonly steps: ScanSteps }>();

export const openScanInThread: WorkerFunction<
  { readonly id: number; readonly range: KeyRange },
  TaskOutcome<void>
> = {
  module: import.meta.url,
  name: 'openScanInThread',
  run: (db, { id, range }) =>
    catchBindingError(() => {
      const reader = new RocksRangeReader(db, range);
      scans.set(id, { reader, steps: new ScanSteps(reader) });
    }),
};

export const stepScanInThread: WorkerFunction<
  TaskCall & { readonly id: number },
  TaskOutcome<unknown>
> = {
  module: import.meta.url,
  name: 'stepScanInThread',
  run: async (_db, call) => {
    const task = await importExport<ScanTask<unknown, unknown>>(call.task);
    const scan = scans.get(call.id);
    if (scan === undefined) throw new Error(`scan ${call.id} is not open in this thread`);
    return catchBindingError(() => scan.steps.run(task, call.input));
  },
};

export const closeScanInThread: WorkerFunction<number, void> = {
  module: import.meta.url,
  name: 'closeScanInThread',
  run: (_db, id) => {
    scans.get(id)?.reader.close();
    scans.delete(id);
  },
};
