/** Runs jobs and scans against RocksDB. This is the side of rocks-jobs.ts that worker threads load. */
import type { RocksBatch, RocksLevel } from 'rocksdb';
import { importExport, ScanSteps } from './engine-task.js';
import type { EngineJob, ExportAddress, JobStore, KeyRange, ScanJob } from './engine.js';
import { hashKey } from './key-hash.js';
import { BindingError, callBinding, RocksRangeReader } from './rocks-range-reader.js';
import type { WorkerFunction } from './worker-pool.js';

const noOptions = {};

/** A failure of RocksDB is a value, because an exception loses its class between threads. */
export type JobOutcome<O> =
  | { readonly kind: 'done'; readonly result: O }
  | { readonly kind: 'engineFailed'; readonly cause: unknown };

/** A job's result, and the `hashKey` of each key that it wrote, for the record cache. */
export interface JobResult<O> {
  readonly output: O;
  readonly keyHashes: Uint32Array;
}

/** Runs `work`, and turns a BindingError into an outcome. Other exceptions pass through. */
export function catchBindingError<O>(work: () => O): JobOutcome<O> {
  try {
    return { kind: 'done', result: work() };
  } catch (error) {
    if (error instanceof BindingError) return { kind: 'engineFailed', cause: error.cause };
    throw error;
  }
}

/** The native batch of this thread's jobs. It is reused, because only garbage collection frees its memory. */
const batches = new WeakMap<RocksLevel, RocksBatch>();

/** Runs a job on the calling thread, and writes its batch. */
export function executeJob<I, O>(
  db: RocksLevel,
  job: EngineJob<I, O>,
  { input, range }: { readonly input: I; readonly range: KeyRange },
): JobResult<O> {
  const batch = batches.get(db) ?? db.batch();
  batches.set(db, batch);
  db.detachResource(batch);
  const keyHashes: number[] = [];
  let reader: RocksRangeReader | undefined;
  const store: JobStore = {
    read: (part) => (reader ??= new RocksRangeReader(db, range)).read(part),
    put: (key, value) => {
      keyHashes.push(hashKey(key));
      batch._put(key, value, noOptions);
    },
    delete: (key) => {
      keyHashes.push(hashKey(key));
      batch._del(key, noOptions);
    },
  };
  try {
    const output = job.run(store, input);
    if (keyHashes.length > 0)
      callBinding(() => {
        batch._writeSync({ sync: false });
      });
    return { output, keyHashes: Uint32Array.from(keyHashes) };
  } finally {
    batch._clear();
    reader?.close();
  }
}

interface JobCall {
  readonly job: ExportAddress;
  readonly input: unknown;
}

export const runJobInThread: WorkerFunction<
  JobCall & { readonly range: KeyRange },
  JobOutcome<JobResult<unknown>>
> = {
  module: import.meta.url,
  name: 'runJobInThread',
  run: async (db, call) => {
    const job = await importExport<EngineJob<unknown, unknown>>(call.job);
    return catchBindingError(() => executeJob(db, job, call));
  },
};

/** The scans that are open in this thread, by id. */
const scans = new Map<number, { readonly reader: RocksRangeReader; readonly steps: ScanSteps }>();

export const openScanInThread: WorkerFunction<
  { readonly id: number; readonly range: KeyRange },
  JobOutcome<void>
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
  JobCall & { readonly id: number },
  JobOutcome<unknown>
> = {
  module: import.meta.url,
  name: 'stepScanInThread',
  run: async (_db, call) => {
    const job = await importExport<ScanJob<unknown, unknown>>(call.job);
    const scan = scans.get(call.id);
    if (scan === undefined) throw new Error(`scan ${call.id} is not open in this thread`);
    return catchBindingError(() => scan.steps.run(job, call.input));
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
