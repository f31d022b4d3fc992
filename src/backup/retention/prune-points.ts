/**
 * Deletes old restore points, and the packs (data files) that failed attempts at a point have left.
 *
 * Points are deleted oldest first, and their packs afterwards, so a prune that is killed leaves no
 * gap in the log. The newest point always stays, so that no number is used twice.
 *
 * Pruning needs no lease. A point is committed only once, so a pack that carries the number of a
 * committed point, and that this point does not list, can never be needed.
 */
import { groupBy, sumBy } from '../../runtime/collections.js';
import { runWorkers } from '../../runtime/parallel.js';
import {
  logDirectory,
  parseLogFileName,
  pointPackPath,
  pointPath,
  ignoreUnreadable,
  UnreadablePoint,
  type PointHeader,
} from '../format/point-file.js';
import { PointLog } from '../points/point-log.js';
import { pointMarkerPath, type BackupRepository } from '../format/repository.js';
import { listConfirmed } from '../stores/reread.js';
import { stripTemporarySuffix } from '../stores/store.js';

const concurrentRemovals = 16;
/** Points count as switched off once the next one is overdue by this time. */
export const pointOverdueMsMax = 10 * 60_000;

interface LogFile {
  readonly path: string;
  readonly number: number;
  readonly bytes: number;
  /** False for a pack, and for any temporary file. */
  readonly isPoint: boolean;
}

export interface RemovedPoints {
  readonly points: number;
  /** The number of deleted packs and temporary files. */
  readonly packs: number;
}

/** Prunes the files of one listing of the log. Files that appear later are never deleted. */
export class PointPruner {
  private readonly repository: BackupRepository;
  private readonly log: PointLog;
  private readonly files: readonly LogFile[];
  /** The newest point whose header is intact. */
  private readonly newest: PointHeader;

  private constructor(
    repository: BackupRepository,
    files: readonly LogFile[],
    newest: PointHeader,
  ) {
    this.repository = repository;
    this.log = new PointLog(repository.store);
    this.files = files;
    this.newest = newest;
  }

  /** Lists the log. Returns undefined unless an intact point proves that Quorate has written it. */
  static async open(repository: BackupRepository): Promise<PointPruner | undefined> {
    const log = new PointLog(repository.store);
    const files = await listLogFiles(repository);
    for (const { number } of files.filter(({ isPoint }) => isPoint).reverse()) {
      const newest = await log.readHeader(number).catch(ignoreUnreadable);
      if (newest !== undefined) return new PointPruner(repository, files, newest);
    }
    return undefined;
  }

  /** Returns true if points were no longer being taken at this time. */
  hasStoppedBefore(timeMs: number): boolean {
    return this.newest.takenMs + this.newest.intervalMs + pointOverdueMsMax < timeMs;
  }

  /**
   * Deletes the points before number `first`, except for those from which a writer rebuilds its state.
   * It also deletes the leftovers of failed attempts at the points after number `sweptUntil`.
   */
  async removeBefore(first: number, sweptUntil: number): Promise<RemovedPoints> {
    const floor = Math.min(first, this.newest.checkpoint);
    const old = this.files.filter(({ number }) => number < floor);
    const leftovers = await this.findLeftovers(Math.max(floor, sweptUntil + 1));
    return this.remove([...old, ...leftovers], floor);
  }

  /**
   * Deletes an expired log, except for the file of its newest point, which holds no records. The packs
   * of the next point are deleted too, because no backup precedes that point.
   */
  removeAll(): Promise<RemovedPoints> {
    const { number: last } = this.newest;
    const isExpired = ({ isPoint, number }: LogFile): boolean =>
      isPoint ? number < last : number <= last + 1;
    return this.remove(this.files.filter(isExpired), last + 1);
  }

  /** Deletes files, and then the markers of the points before number `floor`. */
  private async remove(files: readonly LogFile[], floor: number): Promise<RemovedPoints> {
    const { store } = this.repository;
    const points = files.filter(({ isPoint }) => isPoint);
    const others = files.filter(({ isPoint }) => !isPoint);
    for (const { path } of points) await store.remove(path);
    await runWorkers(concurrentRemovals, others, async (share) => {
      for (const { path } of share) await store.remove(path);
    });
    for (const marker of (await this.repository.list()).pointMarkers)
      if (marker.last < floor) await store.remove(pointMarkerPath(marker));
    return { points: points.length, packs: others.length };
  }

  /** Returns the files that the committed points from number `first` on do not use. */
  private async findLeftovers(first: number): Promise<readonly LogFile[]> {
    const candidates = this.files.filter(
      ({ isPoint, number }) => !isPoint && number >= first && number <= this.newest.number,
    );
    const byNumber = groupBy(candidates, ({ number }) => number);
    const leftovers: LogFile[] = [];
    for await (const header of this.log.readHeaders(byNumber.keys())) {
      // An unreadable point keeps all its packs, because an operator may replace it from a copy.
      if (header instanceof UnreadablePoint) continue;
      const files = byNumber.get(header.number) ?? [];
      if (sumBy(files, ({ bytes }) => bytes) === header.packBytes) continue;
      const point = await this.log.read(header.number).catch(ignoreUnreadable);
      if (point === undefined) continue;
      const used = new Set(point.packs.map(({ sha256 }) => pointPackPath(point.number, sha256)));
      leftovers.push(...files.filter(({ path }) => !used.has(path)));
    }
    return leftovers;
  }
}

/** Returns the files in `log/` that have the names of Quorate's files, oldest first. */
async function listLogFiles({ store }: BackupRepository): Promise<readonly LogFile[]> {
  const files: LogFile[] = [];
  for (const [name, bytes] of await listConfirmed(store, logDirectory)) {
    const number = parseLogFileName(stripTemporarySuffix(name))?.number;
    if (number === undefined) continue;
    const path = `${logDirectory}/${name}`;
    files.push({ path, number, bytes, isPoint: path === pointPath(number) });
  }
  return files.sort((a, b) => a.number - b.number);
}
