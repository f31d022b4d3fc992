/**
 * Frees the disk space of deleted data on an idle database. The binding has no call to flush or to
 * compact, so this module causes both with *dummy deletes*, which are deletes of absent keys.
 *
 * Invariant: a dummy delete changes no data. Its key either lies beyond all replicas, or
 * contains 16 random bytes that no client sees.
 *
 * Space returns when compaction brings a tombstone to the level of its value. RocksDB compacts a
 * level once it is too large, and counts each tombstone as two values of average size. For example,
 * 1,000 tombstones of 1 MiB values among a million small keys count as 2 MiB, and stay where they
 * are. Dummy deletes beside them add the missing weight, and vanish in the last level.
 */
import { randomBytes } from 'node:crypto';
import type { EngineFile, ReclaimOptions } from './engine.js';
import { OperationList, type EngineOperation } from './operation-list.js';

/**
 * RocksDB flushes once this many memtables are full. The value is the binding's
 * `min_write_buffer_number_to_merge`.
 */
const memtablesPerFlush = 2;
/**
 * RocksDB compacts level 0 once it has this many files. The value is the binding's
 * `level0_file_num_compaction_trigger`.
 */
const level0FilesPerCompaction = 2;
/** A key that no replica uses, because all replica keys start with a longer prefix. */
const unusedKey = Buffer.of(0xff);
const longUnusedKey = Buffer.alloc(4096, 0xff);
/** A batch has at most this many dummy deletes, so that it takes about 5 ms. */
const dummyDeletesPerBatch = 2000;
/** A batch of dummy deletes with long keys ends at this size. */
const dummyBytesPerBatch = 512 * 1024;
/**
 * The dummy deletes per stored record, in each attempt at a compaction. RocksDB's average value size
 * is a sample that includes earlier data, so the necessary number is unknown.
 */
const dummyDeletesPerRecord = [0.25, 1, 4];
/** A database counts as having at least this many records, because a level has a minimum size. */
const recordsMin = 40_000;
/**
 * The allowance per record for headers and bookkeeping, which replicas do not count as data. A key gets
 * it twice, because its entry in the key index is a record too.
 */
const recordOverheadBytes = 32;

/** What reclaiming needs from its engine. Both methods throw if that is closed or has failed. */
export interface ReclaimHost {
  /** Reads a RocksDB property, whose name is given without the prefix "rocksdb.". */
  readProperty(name: string): string;
  /** Writes past the write buffer, which would merge the deletes of one key. */
  writeUnbuffered(operations: readonly EngineOperation[]): void;
}

/** The totals of all SST files. They include deleted and overwritten records. */
interface TableTotals {
  readonly records: number;
  readonly tombstones: number;
  /** A low estimate of the uncompressed size of the values. */
  readonly valueBytes: number;
}

interface TableFile extends EngineFile {
  readonly id: number;
}

/** One run of `Engine.reclaimSpace`. */
export class SpaceReclaimer {
  private readonly host: ReclaimHost;
  private readonly pause: () => Promise<void>;
  private readonly fillerKey: Uint8Array;

  constructor(host: ReclaimHost, pause: () => Promise<void>, { hasRoom }: ReclaimOptions) {
    this.host = host;
    this.pause = pause;
    // Each delete of a short key costs 3 bytes of WAL and about 30 bytes of memory. A long key fills
    // the memtables far quicker, but writes as much WAL as they hold.
    this.fillerKey = hasRoom ? longUnusedKey : unusedKey;
  }

  /**
   * Moves the deletes into an SST file, and makes compaction process that file. A single file stays
   * in level 0 unless it deletes more than the base level holds, so a second flush follows.
   */
  async flushDeletes(): Promise<void> {
    for (let file = 0; file < level0FilesPerCompaction; file++) await this.forceFlush();
  }

  /**
   * Compacts all levels while the files hold too much. It gives up once nearly all files have been
   * rewritten, because the rest is then live data, or held by an open snapshot.
   */
  async compactDownTo(getValueBytesMax: () => number): Promise<void> {
    const isTooLarge = (): boolean => readTableTotals(this.host).valueBytes > getValueBytesMax();
    if (!isTooLarge()) return;
    await this.waitForCompactions();
    const original = new Set(listTableFiles(this.host).map(({ id }) => id));
    for (const density of dummyDeletesPerRecord) {
      const all = listTableFiles(this.host);
      const remaining = all.filter(({ id }) => original.has(id));
      if (!isTooLarge() || sumBytes(remaining) <= sumBytes(all) / 10) return;
      const records = Math.max(recordsMin, readTableTotals(this.host).records);
      await this.deleteWithin(remaining, (density * records) / sumBytes(all));
      await this.flushDeletes();
      await this.waitForCompactions();
    }
  }

  /** Writes dummy deletes into the key ranges of the files, in proportion to their sizes. */
  private async deleteWithin(files: readonly TableFile[], deletesPerByte: number): Promise<void> {
    const keys = generateAbsentKeys(files, deletesPerByte);
    // Waiting for each compaction limits the disk space that the dummy deletes take.
    while (this.writeDummyBatch(() => keys.next().value)) await this.waitForCompactions();
  }

  /** Fills the memtables until RocksDB has flushed them to a file in level 0. */
  private async forceFlush(): Promise<void> {
    for (let before = 0; ; await this.pause()) {
      const full = Number(this.host.readProperty('num-immutable-mem-table'));
      // Wait for a flush that is already running, because it may not include the newest deletes.
      if (full >= memtablesPerFlush) continue;
      if (full < before) return;
      before = full;
      this.writeDummyBatch(() => this.fillerKey);
    }
  }

  /** Returns false if there was no key left to delete. */
  private writeDummyBatch(getNextKey: () => Uint8Array | undefined): boolean {
    const batch = new OperationList();
    while (batch.length < dummyDeletesPerBatch && batch.bytes < dummyBytesPerBatch) {
      const key = getNextKey();
      if (key === undefined) break;
      batch.delete(key);
    }
    this.host.writeUnbuffered(batch.operations);
    return batch.length > 0;
  }

  /** Waits until RocksDB is idle. Writes that keep it busy also move the tombstones down. */
  private async waitForCompactions(): Promise<void> {
    const activities = ['num-running-flushes', 'compaction-pending', 'num-running-compactions'];
    do await this.pause();
    while (activities.some((name) => Number(this.host.readProperty(name)) > 0));
  }
}

export function readTableTotals(host: ReclaimHost): TableTotals {
  const text = host.readProperty('aggregated-table-properties');
  const read = (name: string): number => Number(new RegExp(`${name}=(\\d+)`).exec(text)?.[1] ?? 0);
  const tombstones = read('# deletions');
  const records = read('# entries') - tombstones;
  const valueBytes = Math.max(0, read('raw value size') - records * recordOverheadBytes);
  return { records, tombstones, valueBytes };
}

/** Parses lines like `17:4096[1 .. 9]['6B31' seq:1, type:1 .. '6B39' seq:9, type:1]`. */
export function listTableFiles(host: ReclaimHost): readonly TableFile[] {
  const lines = host.readProperty('sstables').matchAll(/^ (\d+):(\d+)\[.*?'(\w*)'.*?'(\w*)'/gm);
  return Array.from(lines, ([, id, bytes, first = '', last = '']) => ({
    id: Number(id),
    bytes: Number(bytes),
    firstKey: Buffer.from(first, 'hex'),
    lastKey: Buffer.from(last, 'hex'),
  }));
}

function sumBytes(files: readonly TableFile[]): number {
  return files.reduce((sum, { bytes }) => sum + bytes, 0);
}

/**
 * Generates absent keys within each file's range, because compaction drops a tombstone that
 * overlaps no lower file. If a file spans several slots, its keys lie between two of them, where the
 * scan of a slot need not skip them.
 */
function* generateAbsentKeys(
  files: readonly TableFile[],
  keysPerByte: number,
): Generator<Buffer, undefined> {
  const counterBytes = 4;
  for (const { bytes, firstKey, lastKey } of files) {
    const difference = firstKey.findIndex((byte, index) => byte !== lastKey[index]);
    const position =
      difference < 0
        ? [firstKey, Buffer.of(0)]
        : [firstKey.subarray(0, difference + 1), Buffer.of(0xff, 0xff)];
    const template = Buffer.concat([...position, randomBytes(16), Buffer.alloc(counterBytes)]);
    for (let count = 0; count < bytes * keysPerByte; count++) {
      template.writeUInt32BE(count, template.length - counterBytes);
      yield Buffer.from(template);
    }
  }
}
