/**
 * Reads the records of a backup's slots. A slot is stored as a chain: a whole copy, followed by any
 * number of increments. Each of them is sorted in the order of the storage engine, so they are
 * merged like the runs of an LSM tree: the newest version of a record wins, and a tombstone deletes
 * it.
 */
import { ByteWriter, MiB } from '../../runtime/bytes.js';
import { RecordCursor } from '../../shard/export/backup-records.js';
import { listExtents, type Pack, type SlotChain } from './manifest.js';
import { PackReader } from './packs.js';
import type { BackupStore } from '../stores/store.js';

/** Merged records are passed on in blocks of about this size. */
export const mergedBlockBytes = MiB;

export class SlotChainReader {
  private readonly packReader: PackReader;

  /** `slots` lists the slots in the order in which they will be read, for prefetching. */
  constructor(store: BackupStore, packs: readonly Pack[], slots: readonly SlotChain[]) {
    const plan = slots.map((slot) => ({ places: listExtents(slot) }));
    this.packReader = new PackReader(store, { packs, slots: plan });
  }

  /**
   * Yields the records that a slot had at the time of the backup, in blocks of whole records.
   * Rejects with Unhealthy if a pack is missing or damaged.
   */
  read({ places, increments = [] }: SlotChain): AsyncGenerator<Buffer> {
    const copy = this.packReader.read(places);
    if (increments.length === 0) return copy;
    // The small increments are merged first, so that the whole copy passes through one merge only.
    const changes = increments
      .map((increment) => this.packReader.read(increment))
      .reduce((older, newer) => mergeRuns(older, newer, { keepsTombstones: true }));
    return mergeRuns(copy, changes, { keepsTombstones: false });
  }

  /** Yields the records of several slots, one slot after another. */
  async *readAll(slots: readonly SlotChain[]): AsyncGenerator<Buffer> {
    for (const slot of slots) yield* this.read(slot);
  }
}

/**
 * A cursor over the records in a sequence of blocks. Callers move on with `if (!stream.advance())
 * await stream.loadBlock()`, which costs a promise for each block, and not for each record.
 */
export class RecordStream {
  /** The current record. It is undefined before the first `loadBlock`, and at the end. */
  record: RecordCursor | undefined;
  private readonly blocks: AsyncIterator<Uint8Array, unknown>;

  constructor(blocks: AsyncIterable<Uint8Array>) {
    this.blocks = blocks[Symbol.asyncIterator]();
  }

  /** Moves to the next record of the current block, and returns false if there is none. */
  advance(): boolean {
    return this.record?.advance() === true;
  }

  /** Moves to the first record of the next block that has any. */
  async loadBlock(): Promise<void> {
    do {
      const next = await this.blocks.next();
      this.record = next.done === true ? undefined : new RecordCursor(next.value);
    } while (this.record?.advance() === false);
  }
}

/** Merges two sorted runs. A record or tombstone of `newerRun` replaces one with the same key. */
export async function* mergeRuns(
  olderRun: AsyncIterable<Uint8Array>,
  newerRun: AsyncIterable<Uint8Array>,
  { keepsTombstones }: { readonly keepsTombstones: boolean },
): AsyncGenerator<Buffer> {
  const [older, newer] = [new RecordStream(olderRun), new RecordStream(newerRun)];
  await older.loadBlock();
  await newer.loadBlock();
  const merged = new ByteWriter();
  for (;;) {
    const order = compareHeads(older, newer);
    const record = order < 0 ? older.record : newer.record;
    if (record === undefined) break;
    if (keepsTombstones || !record.isTombstone) record.copyTo(merged);
    if (order <= 0 && !older.advance()) await older.loadBlock();
    if (order >= 0 && !newer.advance()) await newer.loadBlock();
    if (merged.size >= mergedBlockBytes) yield merged.finish();
  }
  if (merged.size > 0) yield merged.finish();
}

/** Compares the current records of two streams. A stream that has ended sorts last. */
function compareHeads({ record: a }: RecordStream, { record: b }: RecordStream): number {
  if (a === undefined) return 1;
  return b === undefined ? -1 : a.compare(b);
}
