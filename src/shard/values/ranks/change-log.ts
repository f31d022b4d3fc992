/**
 * The recent changes of one score index, from which a job learns how the ranks have moved since its
 * snapshot. Ids are latin1 strings, which sort like their bytes.
 */
import { SortedList } from '../sorted-list.js';

/** An entry was added to the score index (1) or removed from it (-1). */
export type CountDelta = 1 | -1;

interface IndexChange {
  /** The number of the slot's change that added or removed the entry. */
  readonly change: number;
  readonly id: string;
  readonly delta: CountDelta;
}

/** A change takes about this much memory in addition to its id. */
const changeBytes = 88;
/** A job stops using the rank cache once it holds changes of this size, about 80,000 short ones. */
const heldBytesMax = 8 * 1024 * 1024;

export class ChangeLog {
  bytes = 0;
  readonly entries: IndexChange[] = [];
  /** The number of entries that were removed from the start of the log. */
  droppedCount = 0;
  /** The log has every change whose number is higher than this. */
  oldestChange: number;

  constructor(oldestChange: number) {
    this.oldestChange = oldestChange;
  }

  /** Appends a change, and drops the oldest quarter of the log if it has become too long. */
  append(entry: IndexChange, lengthMax: number): void {
    this.bytes += changeBytes + entry.id.length;
    if (this.entries.push(entry) <= lengthMax) return;
    for (const { change, id } of this.entries.splice(0, this.entries.length >>> 2)) {
      this.oldestChange = change;
      this.droppedCount++;
      this.bytes -= changeBytes + id.length;
    }
  }
}

/**
 * Collects the changes that one snapshot lacks. A search copies them from the log at each step, so it
 * may run for much longer than the log reaches back.
 */
export class LaterChanges {
  readonly log: ChangeLog;
  private readonly addedIds = new SortedList<string>();
  private readonly removedIds = new SortedList<string>();
  /** The position of the first entry that is not yet copied, counting the dropped entries too. */
  private position: number;
  private bytes = 0;

  /** `change` is the number of the last change that the snapshot has. */
  constructor(log: ChangeLog, change: number) {
    this.log = log;
    const seen = log.entries.findLastIndex((entry) => entry.change <= change) + 1;
    this.position = change < log.oldestChange ? -1 : log.droppedCount + seen;
  }

  /** Copies the log's new entries. Returns false if some are lost, so that ranks cannot be converted. */
  catchUp(): boolean {
    const { entries, droppedCount } = this.log;
    if (this.position < droppedCount || this.bytes > heldBytesMax) return false;
    for (const { id, delta } of entries.slice(this.position - droppedCount)) {
      const ids = delta > 0 ? this.addedIds : this.removedIds;
      ids.insert(countBelow(ids, id), id);
      this.bytes += changeBytes + id.length;
      this.position++;
    }
    return true;
  }

  /** Returns by how much the rank of an id has risen since the snapshot. Call `catchUp` first. */
  measureShift(id: string): number {
    return countBelow(this.addedIds, id) - countBelow(this.removedIds, id);
  }
}

function countBelow(ids: SortedList<string>, bound: string): number {
  return ids.findIndex((id) => id < bound);
}
