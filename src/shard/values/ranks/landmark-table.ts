/**
 * The cached landmarks of one sorted set. The table follows every change of the score index, and keeps
 * the recent changes in an undo log, so that jobs with older snapshots can both read and extend it.
 *
 * Invariant (D420): a job gets the ranks of its own snapshot. For example, if change 8 adds a member
 * below a landmark of rank 128, the table stores 129, and a snapshot of change 7 still gets 128.
 */
import { countKeysBelow, fromKeyText } from '../../../../storage/index.js';
import { clamp } from '../../../config/memory-budget.js';
import type { ElementId } from '../stored-elements.js';
import { rankPageLength, type Landmark, type RankTarget } from './rank-search.js';

/** Longer landmarks are not kept, so this many bytes of any id decide on which side of one it lies. */
const idBytesMax = 1024;
/** A larger set gets longer intervals instead of more landmarks, because a lookup adds up all counts. */
const landmarksMax = 32_768;
/** The undo log is longer in a larger set, whose first search holds its snapshot for longer. */
const [undoLengthMin, undoLengthMax, membersPerUndoEntry] = [256, 16_384, 16];
/** These are the estimated sizes in memory, in addition to the bytes of the ids. */
const [tableBytes, landmarkBytes, undoEntryBytes] = [1024, 48, 88];

/** An entry was added to the score index (1) or removed from it (-1). */
export type CountDelta = 1 | -1;

interface UndoEntry {
  readonly change: number;
  readonly id: string;
  readonly delta: CountDelta;
}

export class LandmarkTable {
  /** The estimated size of the table in memory. */
  bytes = tableBytes;
  /** The number of members that the latest search saw. It affects only the size of the table. */
  setSize = 0;
  /** The ids of the landmarks in ascending order, as latin1 strings. */
  private readonly ids: string[] = [];
  /** For each landmark, this holds the number of entries between the previous landmark and it. */
  private readonly counts: number[] = [];
  private readonly undoLog: UndoEntry[] = [];
  /** The undo log has every change with a higher number, so the table cannot serve older snapshots. */
  private oldestChange: number;

  constructor(oldestChange: number) {
    this.oldestChange = oldestChange;
  }

  /** Counts an entry that the slot's change with this number has added or removed. */
  recordChange(change: number, entryId: ElementId, delta: CountDelta): void {
    const id = truncateId(entryId);
    this.addToUndoLog({ change, id, delta });
    const at = this.findInterval(id);
    this.addToCount(at, delta);
    const count = this.counts[at];
    if (count === undefined || count >= this.intervalLengthMin / 2) return;
    // A short interval is merged into the next one, so that a queue leaves no landmarks behind.
    this.addToCount(at + 1, count);
    this.counts.splice(at, 1);
    for (const removed of this.ids.splice(at, 1)) this.bytes -= landmarkBytes + removed.length;
  }

  /** Returns up to two landmarks near the target, with the ranks that they had after `change`. */
  findNear(target: RankTarget, change: number): readonly Landmark[] {
    if (change < this.oldestChange) return [];
    const at =
      target.kind === 'id'
        ? this.findInterval(truncateId(target.id))
        : this.findIntervalOfRank(target.rank);
    const first = Math.max(0, at - 1);
    let rank = this.sumCounts(first);
    return this.ids.slice(first, at + 1).map((id, n) => {
      rank += this.counts[first + n] ?? 0;
      return { id: fromKeyText(id), rank: rank - this.sumLaterDeltas(id, change) };
    });
  }

  /** Adds a landmark with the rank that it had after `change`, unless another one is close to it. */
  add(landmark: Landmark, change: number): void {
    if (landmark.id.length > idBytesMax || change < this.oldestChange) return;
    const id = truncateId(landmark.id);
    const at = this.findInterval(id);
    const count = landmark.rank + this.sumLaterDeltas(id, change) - this.sumCounts(at);
    if (Math.min(count, (this.counts[at] ?? Infinity) - count) < this.intervalLengthMin) return;
    this.addToCount(at, -count);
    this.ids.splice(at, 0, id);
    this.counts.splice(at, 0, count);
    this.bytes += landmarkBytes + id.length;
  }

  private get intervalLengthMin(): number {
    return Math.max(rankPageLength / 2, this.setSize / landmarksMax);
  }

  private addToUndoLog(entry: UndoEntry): void {
    const { undoLog } = this;
    this.bytes += undoEntryBytes + entry.id.length;
    const lengthMax = clamp(this.setSize / membersPerUndoEntry, undoLengthMin, undoLengthMax);
    if (undoLog.push(entry) <= lengthMax) return;
    for (const dropped of undoLog.splice(0, undoLog.length >>> 2)) {
      this.oldestChange = dropped.change;
      this.bytes -= undoEntryBytes + dropped.id.length;
    }
  }

  /** Returns by how much the rank of an id has risen since `change`. */
  private sumLaterDeltas(id: string, change: number): number {
    let sum = 0;
    for (let at = this.undoLog.length - 1; at >= 0; at--) {
      const entry = this.undoLog[at];
      if (entry === undefined || entry.change <= change) break;
      if (entry.id < id) sum += entry.delta;
    }
    return sum;
  }

  /** Returns the index of the first landmark above an id. */
  private findInterval(id: string): number {
    const at = countKeysBelow(this.ids, id);
    return this.ids[at] === id ? at + 1 : at;
  }

  /** Returns the index of the first landmark whose current rank is higher than `rank`. */
  private findIntervalOfRank(rank: number): number {
    let sum = 0;
    const at = this.counts.findIndex((count) => (sum += count) > rank);
    return at < 0 ? this.counts.length : at;
  }

  private sumCounts(length: number): number {
    let sum = 0;
    for (let at = 0; at < length; at++) sum += this.counts[at] ?? 0;
    return sum;
  }

  /** Does nothing for the interval above the last landmark, which has no count. */
  private addToCount(at: number, delta: number): void {
    const count = this.counts[at];
    if (count !== undefined) this.counts[at] = count + delta;
  }
}

const truncateId = (id: ElementId): string => id.toString('latin1', 0, idBytesMax);
