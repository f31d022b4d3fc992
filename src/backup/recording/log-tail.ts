/**
 * Tracks the end of the point log for one process of `quorate backup run`, and appends to it with
 * optimistic concurrency control. Another process may append too, so `refresh` precedes each cut, and
 * `append` fails if the point's number is taken. The log is listed only at the start and after damage.
 * The caller must not let two calls overlap.
 *
 * A point *restarts* the log if it has no predecessor. It stores no records, so it needs a backup of its cut.
 */
import { sumBy } from '../../runtime/collections.js';
import {
  ignoreUnreadable,
  pointPackPath,
  pointPath,
  type NewPoint,
  type Point,
  type PointHeader,
} from '../format/point-file.js';
import { PointLog } from '../points/point-log.js';
import { applyPoint, type PointState } from '../points/point-state.js';
import type { BackupRepository } from '../format/repository.js';
import { copiedBytesMax, removePacks } from './point-records.js';

export class LogTail {
  /** The state at the newest point. It is undefined if the next point must restart the log. */
  state: PointState | undefined;
  /** The newest point that an unbroken chain connects to a complete backup. */
  restorable: PointHeader | undefined;
  /** The highest number that is known to have been used, even if that point is lost. */
  private lastNumber = 0;
  /**
   * A point whose commit has an unknown outcome. The commit is repeated before any new point, so that
   * a store that keeps refusing commits does not fill up with packs (data files).
   */
  private unconfirmed: NewPoint | undefined;

  get nextNumber(): number {
    return this.lastNumber + 1;
  }

  /** True if the next point will be restorable as soon as it is stored. */
  get isRestorable(): boolean {
    return this.state !== undefined && this.state.point.hash === this.restorable?.hash;
  }

  /** Ensures that all new restore points are numbered above `number`. */
  reserveNumber(number: number): void {
    this.lastNumber = Math.max(this.lastNumber, number);
  }

  /** Brings `state` up to date with the repository. */
  async refresh(repository: BackupRepository): Promise<void> {
    if (this.unconfirmed !== undefined) await this.append(repository, this.unconfirmed);
    const log = new PointLog(repository.store);
    if ((await this.readNewPoints(log).catch(ignoreUnreadable)) !== true) await this.load(log);
  }

  /** Reads the points of other processes. Returns false if the log does not continue from `state`. */
  private async readNewPoints(log: PointLog): Promise<boolean> {
    let last = this.state?.point;
    if (last === undefined || (await log.readHeader(last.number)).hash !== last.hash) return false;
    while (await log.has(last.number + 1)) {
      const next: Point = await log.read(last.number + 1);
      if (next.previousHash !== last.hash) return false;
      this.advance(next);
      last = next;
    }
    return last.number === this.lastNumber;
  }

  private async load(log: PointLog): Promise<void> {
    const { numbers, packs } = await log.list();
    this.reserveNumber(numbers.at(-1) ?? 0);
    // A process that is killed in every attempt at a large point leaves more packs each time. `prune` may
    // delete them only once a point with their number exists, and restarting the log creates that point.
    const orphans = packs.filter(({ number }) => number === this.nextNumber);
    const mustRestart =
      numbers.length === 0 || sumBy(orphans, ({ bytes }) => bytes) > copiedBytesMax;
    this.state = mustRestart
      ? undefined
      : await log.readState(this.lastNumber).catch(ignoreUnreadable);
  }

  /** Commits a point. If another process has used its number, deletes its packs and returns undefined. */
  async append(repository: BackupRepository, draft: NewPoint): Promise<Point | undefined> {
    this.unconfirmed = draft;
    const point = await commitPoint(new PointLog(repository.store), draft);
    this.unconfirmed = undefined;
    if (point !== undefined) this.advance(point);
    else
      await removePacks(
        repository,
        draft.packs.map(({ sha256 }) => pointPackPath(draft.number, sha256)),
      );
    return point;
  }

  private advance(point: Point): void {
    if (this.isRestorable && point.previousHash !== undefined) this.restorable = point;
    this.state = applyPoint(this.state, point);
    this.reserveNumber(point.number);
  }
}

/**
 * Creates a point's file, unless its number is taken or has been pruned while this process was
 * stalled. `prune` deletes the oldest points first, so a pruned number has no predecessor.
 */
async function commitPoint(log: PointLog, draft: NewPoint): Promise<Point | undefined> {
  const { number, previousHash } = draft;
  if (previousHash !== undefined && (await log.isMissing(number - 1))) return undefined;
  const point = await log.append(draft);
  if (point === undefined || (await log.has(number - 1))) return point;
  if ((await log.list()).numbers.every((each) => each <= number)) return point;
  const next = await log.readHeader(number + 1).catch(ignoreUnreadable);
  if (next?.previousHash === point.hash) return point;
  await log.store.remove(pointPath(number));
  return undefined;
}
