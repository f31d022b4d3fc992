/** Checks restore points for `quorate backup verify`, and sets or clears their markers accordingly. */
import { Unhealthy } from '../../runtime/command-errors.js';
import type { Manifest } from '../format/manifest.js';
import { describeMarkedPoint } from '../format/point-markers.js';
import { pointMarkerPath, type BackupRepository } from '../format/repository.js';
import { ContentMismatch } from '../format/verify.js';
import { PointChecker, tryMarkPoints, type CheckedSegment } from './check-points.js';
import { compareSegment, createMismatchMarker, leadsTo, mergeSegment } from './cross-check.js';
import { isPruned } from './segments.js';

export interface VerifiedPoints {
  /** The number of points whose files and hash chain are intact. */
  readonly intact: number;
  /** The number of points that were compared with the backup in all slots, and match it. */
  readonly matched: number;
  /** The failures, oldest first. */
  readonly problems: readonly string[];
}

/**
 * Verifies the points that lead to a backup, and compares them with it. With the scope 'all', it also
 * reads the files of all other points, and merges the newest ones.
 */
export async function verifyPoints(
  repository: BackupRepository,
  manifest: Manifest,
  scope: 'backup' | 'all',
): Promise<VerifiedPoints> {
  const result = { intact: 0, matched: 0, problems: new Array<string>() };
  const checker = new PointChecker(repository, { isDue: () => true });
  let isNewest = true;
  for await (const segment of checker.checkSegments(
    (each) => scope === 'all' || leadsTo(each, manifest),
  )) {
    const { base, last, lastIntact } = segment;
    result.intact += lastIntact - base.number;
    try {
      if (leadsTo(segment, manifest) && lastIntact === last) {
        await compareAndMark(repository, segment, manifest);
        result.matched += last - base.number;
      } else {
        await requireNoKnownDamage(repository, segment);
        if (isNewest) await mergeAndMark(repository, segment);
      }
    } catch (error) {
      if (!(error instanceof Unhealthy)) throw error;
      if (!(await isPruned(repository, segment))) result.problems.unshift(error.message);
    }
    isNewest = false;
  }
  return result;
}

/**
 * Builds the last intact point of a segment, and marks it if its key counts or checksums are wrong. The
 * earlier points stay available, because no later backup could replace them in a disaster.
 */
async function mergeAndMark(repository: BackupRepository, segment: CheckedSegment): Promise<void> {
  const last = segment.lastIntact;
  try {
    await mergeSegment(repository, { ...segment, last });
  } catch (error) {
    if (error instanceof ContentMismatch)
      await tryMarkPoints(repository, { first: last, last, kind: 'mismatched' });
    throw error;
  }
}

async function compareAndMark(
  repository: BackupRepository,
  segment: CheckedSegment,
  next: Manifest,
): Promise<void> {
  try {
    await compareSegment(repository, segment, next);
  } catch (error) {
    if (error instanceof ContentMismatch)
      await tryMarkPoints(repository, createMismatchMarker(segment));
    throw error;
  }
  // Only the marker of exactly these points is cleared. In a longer range of points, a later write can
  // overwrite the wrong value, so that the comparison passes.
  const path = pointMarkerPath(createMismatchMarker(segment));
  if ((await repository.list()).markedPoints.map(pointMarkerPath).includes(path))
    await repository.clearMarker(path);
}

async function requireNoKnownDamage(
  repository: BackupRepository,
  { base, last, lastIntact, damage }: CheckedSegment,
): Promise<void> {
  const mismatch = (await repository.list()).markedPoints.find(
    (marker) => marker.kind === 'mismatched' && marker.last > base.number && marker.first <= last,
  );
  if (mismatch !== undefined) throw new Unhealthy(describeMarkedPoint([mismatch], mismatch.first));
  if (damage !== undefined)
    throw new Unhealthy(
      `${damage}: replace that file from a copy and repeat this command; the last intact point before it is ${lastIntact}`,
    );
}
