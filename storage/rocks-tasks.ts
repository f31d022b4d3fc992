/**
 * The tasks and scans of the RocksDB engine. Large ones run in worker threads, and small ones on the
 * calling thread, because starting a thread costs more than they do. A range with many tombstones
 * counts as large, however few keys it has.
 */
import { availableParallelism } from 'node:os';
import type { RocksLevel } from 'rocksdb';
import { createArrayScan, registerExport } from './engine-task.js';
import {
  EngineClosed,
  EngineFailure,
  type EngineTask,
  type EngineScan,
  type TaskOptions,
  type KeyRange,
  type Pair,
  type ScanOptions,
  type ScanTask,
} from './engine.js';
import {
  catchBindingError,
  closeScanInThread,
  executeTask,
  openScanInThread,
  runTaskInThread,
  stepScanInThread,
  type TaskOutcome,
  type TaskWrites,
} from './rocks-task-runner.js';
import { RocksRangeReader } from './rocks-range-reader.js';
import { WorkerPool } from './worker-pool.js';

/** A smaller task runs on the calling thread. */
const threadTaskBytesMin = 64 * 1024;
/** A range up to this size is scanned from memory. Reading that much takes a few milliseconds. */
const smallRangeBytesMax = 256 * 1024;
/** A range with more pairs than this is not scanned from memory, however small they are. */
const smallRangePairsMax = 2048;
const threadsMax = 4;
/** Scan ids are unique across engines, whose scans share the main thread if no worker can start. */
let scansOpened = 0;

/** What the tasks need from their engine. */
export interface TaskHost {
  /** Throws if the engine is closed or has failed. */
  assertUsable(): void;
  /** Reports a failure to the engine, and returns the error to throw. A read passes its first key. */
  fail(operation: string, cause: unknown, readKey?: Uint8Array): Error;
  hasManyTombstones(range: KeyRange): boolean;
  /** Called after a task has written its batch, and before it resolves. */
  onWritten(writes: TaskWrites): void;
}

export class RocksTasks {
  private readonly db: RocksLevel;
  private readonly host: TaskHost;
  private readonly pool: WorkerPool;

  constructor(db: RocksLevel, host: TaskHost) {
    this.db = db;
    this.host = host;
    this.pool = new WorkerPool({
      db,
      sizeMax: Math.min(threadsMax, availableParallelism()),
      // The thread may have written keys that the record cache still holds, so the engine cannot go on.
      onDeath: (cause) => host.fail('a worker thread', cause),
    });
  }

  get threadCount(): number {
    return this.pool.threadCount;
  }

  get threadStartFailures(): number {
    return this.pool.startFailures;
  }

  async run<I, O>(task: EngineTask<I, O>, input: I, { range, bytes }: TaskOptions): Promise<O> {
    const { output, ...writes } = this.unwrap(
      bytes < threadTaskBytesMin && !this.host.hasManyTombstones(range)
        ? catchBindingError(() => executeTask(this.db, task, { input, range }))
        : await this.pool.call(runTaskInThread, { task: registerExport(task), input, range }),
      range,
    );
    this.host.onWritten(writes);
    return output as O;
  }

  async openScan(range: KeyRange, options: ScanOptions): Promise<EngineScan> {
    this.host.assertUsable();
    if (options.usesThread === true) return this.openThreadScan(range);
    const pairs = this.unwrap(
      catchBindingError(() => this.readIfSmall(range)),
      range,
    );
    if (pairs === undefined) return this.openThreadScan(range);
    return createArrayScan(pairs, () => {
      this.host.assertUsable();
    });
  }

  /** Resolves when all threads have ended, which also closes their scans. */
  close(): Promise<void> {
    return this.pool.close();
  }

  private readIfSmall(range: KeyRange): readonly Pair[] | undefined {
    if (this.host.hasManyTombstones(range)) return undefined;
    const reader = new RocksRangeReader(this.db, range);
    try {
      const pairs: Pair[] = [];
      let bytes = 0;
      for (const pair of reader.read(range)) {
        bytes += pair.key.length + pair.value.length;
        if (pairs.push(pair) > smallRangePairsMax || bytes > smallRangeBytesMax) return undefined;
      }
      return pairs;
    } finally {
      reader.close();
    }
  }

  private async openThreadScan(range: KeyRange): Promise<EngineScan> {
    const id = ++scansOpened;
    const lease = this.pool.lease();
    let closing: Promise<void> | undefined;
    const close = async (): Promise<void> => {
      try {
        await lease.call(closeScanInThread, id);
      } catch (error) {
        // The scan has ended with its thread, and the engine already reports why.
        if (!(error instanceof EngineClosed || error instanceof EngineFailure)) throw error;
      } finally {
        lease.release();
      }
    };
    try {
      this.unwrap(await lease.call(openScanInThread, { id, range }), range);
    } catch (error) {
      lease.release();
      throw error;
    }
    return {
      run: async <I, O>(task: ScanTask<I, O>, input: I): Promise<O> => {
        this.host.assertUsable();
        if (closing !== undefined) throw new EngineClosed('the scan is closed');
        const call = { id, task: registerExport(task), input };
        return this.unwrap(await lease.call(stepScanInThread, call), range) as O;
      },
      close: () => (closing ??= close()),
    };
  }

  /** If it was a task's write that met damage, the engine breaks at its own next write. */
  private unwrap<O>(outcome: TaskOutcome<O>, { start }: KeyRange): O {
    if (outcome.kind === 'done') return outcome.result;
    throw this.host.fail('bulk work', outcome.cause, start);
  }
}
