/**
 * Derives the increment of a slot: its changed records, and a tombstone for each deleted one. The
 * node's change lists (src/shard/export/backup-records.ts) and the slot's records in the base backup have
 * the same order, so one pass over both finds the deleted records. The size of an increment
 * therefore depends only on the changes.
 *
 * Invariant: an increment is stored only if base plus increment have the count, size and checksum
 * of the slot on the node. Change numbers alone prove nothing: a forced recovery repeats
 * them, and a key that moves to or from a pin keeps its old one.
 */
import { ByteWriter } from '../../runtime/bytes.js';
import {
  decodeChangeList,
  RecordCounter,
  RecordCursor,
} from '../../shard/export/backup-records.js';
import { addTotals, areTotalsEqual, emptyTotals } from '../format/records.js';
import { mergedBlockBytes, RecordStream } from '../format/slot-chain-reader.js';

/** Thrown if the base backup and the changes do not add up to the slot on the node. */
export class BaseMismatch extends Error {
  override readonly name = 'BaseMismatch';
}

export class IncrementBuilder {
  /** The totals of the slot on the node. This field and the next two are set by `build`. */
  totals = emptyTotals;
  /** True if the result neither keeps nor deletes a record of the base, and so is a whole copy. */
  isWholeSlot = true;
  /** The size of the base's records that were replaced or deleted. */
  obsoleteBytes = 0;
  private readonly base: RecordStream;
  /** The totals of base plus increment. */
  private readonly merged = new RecordCounter();
  private readonly output = new ByteWriter();

  constructor(baseRecords: AsyncIterable<Uint8Array>) {
    this.base = new RecordStream(baseRecords);
  }

  /** Yields the increment in chunks of whole records. May reject with BaseMismatch at any point. */
  async *build(changeLists: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
    const { base, output } = this;
    let isFirst = true;
    for await (const list of changeLists) {
      const { isWholeSlot, totals, entries } = decodeChangeList(list);
      if (isFirst && !isWholeSlot) await base.loadBlock();
      isFirst = false;
      this.totals = addTotals(this.totals, totals);
      yield* this.applyEntries(new RecordCursor(entries));
    }
    while (base.record !== undefined) {
      this.deleteRecord(base.record);
      if (!base.advance()) await base.loadBlock();
      if (output.size >= mergedBlockBytes) yield output.finish();
    }
    if (!areTotalsEqual(this.merged, this.totals)) throw new BaseMismatch();
    yield output.finish();
  }

  /** Consumes the base's records up to the last entry of one change list. */
  private async *applyEntries(entry: RecordCursor): AsyncGenerator<Uint8Array> {
    const { base, output } = this;
    for (;;) {
      const fingerprint = entry.takeFingerprint();
      if (fingerprint === undefined && !entry.advance()) return;
      for (let isDone = false; !isDone;) {
        const old = base.record;
        if (fingerprint !== undefined) isDone = this.keepOrDelete(old, fingerprint);
        else if (old === undefined || old.compare(entry) > 0) break;
        else if (old.compare(entry) < 0) this.deleteRecord(old);
        else this.obsoleteBytes += old.bytes;
        if (!base.advance()) await base.loadBlock();
        if (output.size >= mergedBlockBytes) yield output.finish();
      }
      if (fingerprint !== undefined) continue;
      this.merged.add(entry);
      entry.copyTo(output);
      if (output.size >= mergedBlockBytes) yield output.finish();
    }
  }

  /** Keeps a record of the base and returns true if it has the fingerprint, or else deletes it. */
  private keepOrDelete(old: RecordCursor | undefined, fingerprint: number): boolean {
    if (old === undefined) throw new BaseMismatch();
    this.isWholeSlot = false;
    const checksum = old.computeChecksum();
    const isKept = old.computeFingerprint(checksum) === fingerprint;
    if (isKept) this.merged.add(old, checksum);
    else this.deleteRecord(old);
    return isKept;
  }

  private deleteRecord(old: RecordCursor): void {
    this.isWholeSlot = false;
    old.writeTombstone(this.output);
    this.obsoleteBytes += old.bytes;
  }
}
