/**
 * Merges sorted runs of restore points with a k-way merge. If several runs have a record or tombstone
 * with the same key, the last of those runs wins. Memory holds one block of each run.
 */
import { ByteWriter, noBytes } from '../../runtime/bytes.js';
import { RecordCursor } from '../../shard/export/backup-records.js';
import { mergedBlockBytes } from '../format/slot-chain-reader.js';
import { decodeBlock, type SlotRecords } from './sorted-runs.js';

export interface MergeInput {
  readonly blocks: AsyncIterator<Uint8Array, unknown>;
  /** The merge skips this run's records of every slot for which this function returns false. */
  readonly includesSlot: (slot: number) => boolean;
}

/** Yields the merged run. `inputs` lists the oldest run first. */
export async function* mergeSortedRuns(
  inputs: readonly MergeInput[],
  keepsTombstones: (slot: number) => boolean,
): AsyncGenerator<SlotRecords, void> {
  const queue: RunCursor[] = [];
  for (const [rank, input] of inputs.entries()) {
    const cursor = new RunCursor(input, rank);
    if (await cursor.loadBlock()) enqueue(queue, cursor);
  }
  const output = new ByteWriter();
  for (let cursor = queue.pop(); cursor !== undefined; cursor = queue.pop()) {
    const { slot, record } = cursor;
    const isOverridden = queue.at(-1)?.compare(cursor) === 0;
    if (!isOverridden && (!record.isTombstone || keepsTombstones(slot))) record.copyTo(output);
    if (cursor.advance() || (await cursor.loadBlock())) enqueue(queue, cursor);
    if (output.size >= mergedBlockBytes || (output.size > 0 && queue.at(-1)?.slot !== slot))
      yield { slot, records: output.finish() };
  }
}

/** Inserts a cursor so that the queue ends with the lowest key, and among equal keys with the oldest run. */
function enqueue(queue: RunCursor[], cursor: RunCursor): void {
  let [low, high] = [0, queue.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    const other = queue[middle] ?? cursor;
    if ((other.compare(cursor) || other.rank - cursor.rank) > 0) low = middle + 1;
    else high = middle;
  }
  queue.splice(low, 0, cursor);
}

/** Iterates over the records of a run. Only loading a block is asynchronous, which saves a promise for each record. */
class RunCursor {
  slot = 0;
  record = new RecordCursor(noBytes);
  /** A newer run has a higher rank. */
  readonly rank: number;
  private readonly input: MergeInput;
  private parts = decodeBlock(noBytes);

  constructor(input: MergeInput, rank: number) {
    this.input = input;
    this.rank = rank;
  }

  /** Moves to the next record of the current block, and returns false if there is none. */
  advance(): boolean {
    while (!this.record.advance()) {
      const part = this.parts.next();
      if (part.done === true) return false;
      this.slot = part.value.slot;
      if (this.input.includesSlot(this.slot)) this.record = new RecordCursor(part.value.records);
    }
    return true;
  }

  /** Moves to the first record of the next block that has any, and returns false at the end of the run. */
  async loadBlock(): Promise<boolean> {
    do {
      const block = await this.input.blocks.next();
      if (block.done === true) return false;
      this.parts = decodeBlock(block.value);
    } while (!this.advance());
    return true;
  }

  compare(other: RunCursor): number {
    return this.slot - other.slot || this.record.compare(other.record);
  }
}
