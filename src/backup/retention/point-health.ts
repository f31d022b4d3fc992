/** Finds the damage to restore points that `quorate backup run` reports to the cluster. */
import { describeMarkedPoint } from '../format/point-markers.js';
import { PointLog } from '../points/point-log.js';
import type { BackupRepository } from '../format/repository.js';
import { PointChecker } from './check-points.js';

/**
 * Describes the newest known damage to a retained point, if there is any. This function checks the
 * headers of the points since the newest backup, and relies on marker files for the older points.
 */
export async function findPointDamage(repository: BackupRepository): Promise<string | undefined> {
  const checker = new PointChecker(repository, { isDue: () => false });
  const { value: newest } = await checker.checkSegments().next();
  if (newest === undefined) return undefined;
  if (newest.damage !== undefined) return newest.damage;
  const { markedPoints } = await repository.list();
  const lastMarked = Math.max(0, ...markedPoints.map(({ last }) => last));
  // The changes of the oldest point are never applied, so damage to them does not matter.
  const isRetained =
    lastMarked > 0 &&
    (await new PointLog(repository.store).list()).numbers.some((number) => number < lastMarked);
  return isRetained ? describeMarkedPoint(markedPoints, lastMarked) : undefined;
}
