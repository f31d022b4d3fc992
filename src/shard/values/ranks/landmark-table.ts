/**
 * The cached landmarks of one sorted set. The table follows every change of the score index, and keeps
 * the recent changes in a log, so that jobs with older snapshots can both read and extend it.
 *
 * Invariant (D420): a job gets the ranks of its own snapshot. For example, if change 8 adds a member
 * below a landmark of rank 128, the table stores 129, and a snapshot of change 7 still gets 128.
 */
import { countKeysBelow, fromKeyText } from '../../../../storage/index.js';
import { clamp } from '../../../config/memory-budget.js';
import { ChangeLog, type CountDelta, type LaterChanges } from './change-log.js';
import { rankPageLength, type Landmark, type RankTarget } from './rank-search.js';

/** Longer landmarks are not kept, so this many bytes of any id decide on which side of one it lies. */
const idBytesMax = 1024;
/** A larger set gets longer intervals instead of more landmarks, because a lookup adds up all counts. */
const landmarksMax = 32_768;
/** A larger set gets a longer change log, because a job that outlives it has more entries to count. */
const [logLengthMin, logLengthMax, membersPerLogEntry] = [256, 8192, 32];
/** These are the estimated sizes in memory, in addition to the bytes of the ids. */
const [tableBytes, landmarkBytes] = [1024, 48];

export class LandmarkTable {
  readonly log: ChangeLog;
  /** The number of members that the latest search saw. It affects only the size of the table. */
  setSize = 0;
  /** The ids of the landmarks in ascending order, as latin1 strings. */
  private readonly ids: string[] = [];
  /** For each landmark, this holds the number of entries between the previous landmark and it. */
  private readonly counts: number[] = [];
  private idBytes = 0;

  /** The table serves only snapshots that have the change with the number `oldestChange`. */
  constructor(oldestChange: number) {
    this.log = new ChangeLog(oldestChange);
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
    // A short interval is merged into the next one, so that a queue leaves no landmarks behind.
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
    if (landmark.id.length > idBytesMax || !later.catchUp()) return;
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

  /** Does nothing for the interval above the last landmark, which has no count. */
  private addToCount(at: number, delta: number): void {
    const count = this.counts[at];
    if (count !== undefined) this.counts[at] = count + delta;
  }
}

const truncateId = (id: Buffer): string => id.toString('latin1', 0, idBytesMax);
