/**
 * Passes the engine's writes to RocksDB, the unsynced ones through the write buffer.
 *
 * RocksDB refuses all writes once a compaction has met a bad block, but it can still be read. The buffer
 * then keeps the unsynced writes, which the Raft log can replay, so that the engine loses none that it has accepted.
 */
import type { RocksBatch, RocksLevel } from 'rocksdb';
import { findStateDamage } from './engine.js';
import { hashKey } from './key-hash.js';
import type { EngineOperation } from './operation-list.js';
import { writeBackWal } from './wal-write-back.js';
import { WriteBuffer } from './write-buffer.js';

const noOptions = {};
/** An unsynced write stays in the write buffer for at most this long. */
const bufferedMsMax = 250;
/** A native batch keeps its memory, so it is not reused after a write larger than this. */
const reusableBatchBytesMax = 1024 * 1024;

/** What the writer needs from its engine. */
export interface WriterHost {
  readonly directory: string;
  /** Throws if RocksDB accepts no writes. */
  assertWritable(): void;
  /** Reports a failed write to the engine, and returns the error to throw. */
  fail(cause: unknown): Error;
}

export class RocksWriter {
  readonly buffer = new WriteBuffer();
  private readonly db: RocksLevel;
  private readonly host: WriterHost;
  private flushTimer: NodeJS.Timeout | undefined;
  /** The native batch, which is reused because creating one costs more than a small write. */
  private nativeBatch: RocksBatch | undefined;
  private syncsEnded: Promise<unknown> = Promise.resolve();

  constructor(db: RocksLevel, host: WriterHost) {
    this.db = db;
    this.host = host;
  }

  /** Passes the buffered writes to RocksDB, or keeps them if it refuses them because of damage. */
  flush(): void {
    if (this.buffer.isEmpty) return;
    const operations = this.buffer.takeSorted();
    try {
      this.writeUnbuffered(operations);
    } catch (cause) {
      for (const operation of operations) this.buffer.add(operation, hashKey(operation.key));
      const error = this.host.fail(cause);
      if (findStateDamage(error) === undefined) throw error;
    }
  }

  flushSoon(): void {
    this.flushTimer ??= setTimeout(this.flushWhenDue, bufferedMsMax).unref();
  }

  /**
   * Makes all writes that RocksDB has received durable. Syncs run one at a time, so that they leave
   * the other threads of the pool to the Raft log.
   */
  sync(): Promise<void> {
    const synced = this.syncsEnded.then(async () => {
      try {
        await writeBackWal(this.host.directory);
        // The binding syncs only as part of a write, which may be empty.
        this.writeUnbuffered([], { sync: true });
      } catch (cause) {
        throw this.host.fail(cause);
      }
    });
    this.syncsEnded = Promise.allSettled([synced]);
    return synced;
  }

  writeUnbuffered(operations: readonly EngineOperation[], options = { sync: false }): void {
    this.host.assertWritable();
    const nativeBatch = (this.nativeBatch ??= this.db.batch());
    // Detach the batch, because the database would otherwise keep a reference to it until an
    // asynchronous close.
    this.db.detachResource(nativeBatch);
    let bytes = 0;
    for (const { key, value } of operations) {
      bytes += key.length + (value?.length ?? 0);
      if (value === undefined) nativeBatch._del(key, noOptions);
      else nativeBatch._put(key, value, noOptions);
    }
    nativeBatch._writeSync(options);
    nativeBatch._clear();
    if (bytes > reusableBatchBytesMax) this.nativeBatch = undefined;
  }

  /** Cancels the pending flush, and resolves once the syncs in flight have ended. */
  async close(): Promise<void> {
    clearTimeout(this.flushTimer);
    await this.syncsEnded;
  }

  private readonly flushWhenDue = (): void => {
    this.flushTimer = undefined;
    try {
      this.flush();
    } catch {
      // The engine has reported its failure, and every later call throws it.
    }
  };
}
