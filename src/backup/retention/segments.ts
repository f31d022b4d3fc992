/**
 * Divides the log of restore points into segments. A segment consists of the points from one good
 * backup to the next, so damage in one segment does not affect any other.
 *
 * Example: if backups share their cuts with points 1 and 361, and the newest point is 400, the
 * segments are 2 to 361, and 362 to 400.
 */
import { ignoreUnreadable, type PointId } from '../format/point-file.js';
import { PointLog, type LogListing } from '../points/point-log.js';
import type { BackupRepository } from '../format/repository.js';

export interface Segment {
  /** The name of the backup from which the segment's points are restored. */
  readonly backup: string;
  /** The point that has the cut of that backup. The segment begins after it. */
  readonly base: PointId;
  /** The number of the segment's last point. It equals that of `base` if the segment is empty. */
  readonly last: number;
}

/** Yields the segments of a listed log, newest first. */
export async function* readSegments(
  repository: BackupRepository,
  { numbers }: LogListing,
): AsyncGenerator<Segment, void> {
  const [oldest] = numbers;
  if (oldest === undefined) return;
  const log = new PointLog(repository.store);
  const latest = (await repository.listCompleteBackups()).at(-1);
  let next: number | undefined;
  for await (const backup of repository.readBackups()) {
    if (backup.kind === 'unreadable' || backup.fileDamage !== undefined) continue;
    const { point } = backup.manifest;
    if (point === undefined || point.number >= (next ?? Infinity)) continue;
    // Pruning never deletes the points after the latest backup, so their absence is damage.
    if (point.number < oldest && backup.name !== latest) continue;
    // The backup may belong to an earlier log, which an operator has deleted.
    const header = await log.readHeader(point.number).catch(ignoreUnreadable);
    if (header !== undefined && header.hash !== point.sha256) continue;
    const last = next ?? Math.max(point.number, numbers.at(-1) ?? 0);
    yield { backup: backup.name, base: { number: point.number, hash: point.sha256 }, last };
    next = point.number;
  }
}

/** Returns true if a prune has begun to delete a segment, so that missing files are expected. */
export async function isPruned(
  repository: BackupRepository,
  { backup, base }: Segment,
): Promise<boolean> {
  const [oldest = Infinity] = (await new PointLog(repository.store).list()).numbers;
  if (backup === (await repository.listCompleteBackups()).at(-1)) return false;
  return oldest > base.number || !(await repository.list()).manifests.includes(backup);
}
