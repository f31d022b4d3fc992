/**
 * The cached landmarks of one sorted set. The table follows every change of the score index, and keeps
 * the recent changes in a log, so that jobs with older snapshots can both read and extend it. A
 * landmark is an id whose rank is known, and an *interval* holds the entries between two landmarks.
 *
 * Invariant: a job gets the ranks of its own snapshot. For example, if change 8 adds a member
 * below a landmark of rank 128, the table stores 129, and a snapshot of change 7 still gets 128.
 */
import { countKeysBelow, fromKeyText } from '../../../../storage/index.js';
import { clamp } from '../../../config/memory-budget.js';
import { ChangeLog, type CountDelta, type LaterChanges } from './change-log.js';
import { rankPageLength, type Landmark, type RankTarget } from './rank-search.js';

/**
 * The maximum length of a landmark's id. Other ids are truncated to this length, which does not
 * change whether they sort below a landmark.
 */
export const landmarkIdBytesMax = 1024;
/**
 * The approximate limit on a table's landmarks, which is needed because a lookup adds up their
 * counts. A very large set gets longer intervals instead.
 */
const landmarksMax = 32_768;
/** The change log has room for this many entries even in a small set. */
const logLengthMin = 256;
/** The change log stops growing at this length, which bounds its memory. */
const logLengthMax = 8192;
/**
 * The change log may hold `set size / membersPerLogEntry` entries. A job whose snapshot is older than
 * the log must count without landmarks, which takes longer in a larger set.
 */
const membersPerLogEntry = 32;
/** An empty table takes about this much memory. */
const tableBytes = 1024;
/** The estimated memory of one cached rank (a landmark), apart from the id of its member. */
const landmarkBytes = 48;

export class LandmarkTable {
  readonly log: ChangeLog;
  /** The set's size at the latest search. It decides the lengths of the intervals and the log. */
  setSize = 0;
  /** The ids of the landmarks in ascending order, as latin1 strings. */
  private readonly ids: string[] = [];
  /** For each landmark, this holds the number of entries between the previous landmark and it. */
  private readonly counts: number[] = [];
  private idBytes = 0;

  /** The table serves only snapshots that have the change with the number `startsAfterChange`. */
  constructor(startsAfterChange: number) {
    this.log = new ChangeLog(startsAfterChange);
  }

  /** The estimated size of the table in memory. */
  get bytes(): number {
    return tableBytes + this.ids.length * landmarkBytes + this.idBytes + this.log.bytes;
  }

  /** Counts an entry that the slot's change with this number has added or removed. */
  recordChange(change: number, entryId: Buffer, delta: CountDelta): void {
    const id = truncateId(entryId);
    const logLength = clamp(this.setSize / membersPerLogEntry, logLengthMin, logLengthMax);
    this.log.append({ change, id, delta }, logLength);
    const at = this.findInterval(id);
    this.addToCount(at, delta);
    const count = this.counts[at];
    if (count === undefined || count >= this.intervalLengthMin / 2) return;
    // A short interval is merged into the next one. Otherwise a set that is used as a queue would
    // collect landmarks in ranges that no longer have members.
    this.addToCount(at + 1, count);
    this.counts.splice(at, 1);
    for (const removed of this.ids.splice(at, 1)) this.idBytes -= removed.length;
  }

  /** Returns up to two landmarks near the target, with the ranks that they had before the `later` changes. */
  findNear(target: RankTarget, later: LaterChanges): readonly Landmark[] {
    if (!later.catchUp()) return [];
    const at =
      target.kind === 'id'
        ? this.findInterval(truncateId(target.id))
        : this.findIntervalOfRank(target.rank);
    const first = Math.max(0, at - 1);
    let rank = this.sumCounts(first);
    return this.ids.slice(first, at + 1).map((id, n) => {
      rank += this.counts[first + n] ?? 0;
      return { id: fromKeyText(id), rank: rank - later.measureShift(id) };
    });
  }

  /** Adds a landmark with the rank that it had before the `later` changes, unless another is close. */
  add(landmark: Landmark, later: LaterChanges): void {
    if (landmark.id.length > landmarkIdBytesMax || !later.catchUp()) return;
    const id = truncateId(landmark.id);
    const at = this.findInterval(id);
    const count = landmark.rank + later.measureShift(id) - this.sumCounts(at);
    if (Math.min(count, (this.counts[at] ?? Infinity) - count) < this.intervalLengthMin) return;
    this.addToCount(at, -count);
    this.ids.splice(at, 0, id);
    this.counts.splice(at, 0, count);
    this.idBytes += id.length;
  }

  private get intervalLengthMin(): number {
    return Math.max(rankPageLength / 2, this.setSize / landmarksMax);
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

  /** Changes the count of an interval. The entries above the last landmark are not counted. */
  private addToCount(at: number, delta: number): void {
    const count = this.counts[at];
    if (count !== undefined) this.counts[at] = count + delta;
  }
}

const truncateId = (id: Buffer): string => id.toString('latin1', 0, landmarkIdBytesMax);
