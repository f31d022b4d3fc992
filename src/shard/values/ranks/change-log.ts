/**
 * The recent changes of one score index, from which a job learns how the ranks have moved since its
 * snapshot. Ids are latin1 strings, which sort like their bytes.
 */
import { SortedList } from '../sorted-list.js';

/** An entry was added to the score index (1) or removed from it (-1). */
export type CountDelta = 1 | -1;

interface IndexChange {
  /** The slot's change number at the write that added or removed the entry. */
  readonly change: number;
  readonly id: string;
  readonly delta: CountDelta;
}

/** A change takes about this much memory in addition to its id. */
const changeBytes = 88;
/**
 * A job stops using the rank cache once it has copied this many bytes of changes from the log. That
 * is about 80,000 changes of short members.
 */
const copiedBytesMax = 8 * 1024 * 1024;

export class ChangeLog {
  bytes = 0;
  readonly entries: IndexChange[] = [];
  /** The number of entries that were removed from the start of the log. */
  droppedCount = 0;
  /** The log has every change whose number is higher than this. */
  startsAfterChange: number;

  constructor(startsAfterChange: number) {
    this.startsAfterChange = startsAfterChange;
  }

  /** Appends a change, and drops the oldest quarter of the log if it has become too long. */
  append(entry: IndexChange, lengthMax: number): void {
    this.bytes += changeBytes + entry.id.length;
    if (this.entries.push(entry) <= lengthMax) return;
    for (const { change, id } of this.entries.splice(0, this.entries.length >>> 2)) {
      this.startsAfterChange = change;
      this.droppedCount++;
      this.bytes -= changeBytes + id.length;
    }
  }
}

/**
 * Collects the changes that were applied after a job's snapshot. A search copies them from the log
 * at each step, so it can continue after the log has dropped them.
 */
export class LaterChanges {
  readonly log: ChangeLog;
  private readonly addedIds = new SortedList<string>();
  private readonly removedIds = new SortedList<string>();
  /**
   * The position of the next log entry to copy, counted from the first entry that the log ever had.
   * It is -1 if the snapshot is older than the start of the log.
   */
  private position: number;
  private bytes = 0;

  /** `change` is the number of the last change that the snapshot has. */
  constructor(log: ChangeLog, change: number) {
    this.log = log;
    const seen = log.entries.findLastIndex((entry) => entry.change <= change) + 1;
    this.position = change < log.startsAfterChange ? -1 : log.droppedCount + seen;
  }

  /**
   * Copies the log's new entries. Returns false if the log has already dropped some of them, or if
   * too many were copied. The job must then count without the cache.
   */
  catchUp(): boolean {
    const { entries, droppedCount } = this.log;
    if (this.position < droppedCount || this.bytes > copiedBytesMax) return false;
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
