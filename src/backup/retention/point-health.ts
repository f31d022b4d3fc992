/** Finds the damage to restore points that `quorate backup run` reports to the cluster. */
import { describeMarkedPoint } from '../point-markers.js';
import { PointLog } from '../points/point-log.js';
import type { BackupRepository } from '../repository.js';
import { PointChecker } from './check-points.js';

export interface PointHealth {
  /** Describes the newest known damage, for as long as the affected points are retained. */
  readonly damage: string | undefined;
  /** True if damage keeps new points from being restored, which only a new backup can change. */
  readonly isNewestBroken: boolean;
}

/** Checks the headers of the points since the newest backup, and relies on markers for the others. */
export async function assessPoints(repository: BackupRepository): Promise<PointHealth> {
  const checker = new PointChecker(repository, { isDue: () => false });
  const { value: newest } = await checker.checkSegments().next();
  if (newest === undefined) {
    const latest = await repository.findNewestIntact();
    return { damage: undefined, isNewestBroken: latest?.manifest.point !== undefined };
  }
  if (newest.damage !== undefined) return { damage: newest.damage, isNewestBroken: true };
  const { markedPoints } = await repository.list();
  const lastMarked = Math.max(0, ...markedPoints.map(({ last }) => last));
  // The changes of the oldest point are never applied, so damage to them does not matter.
  const isRetained =
    lastMarked > 0 &&
    (await new PointLog(repository.store).list()).numbers.some((number) => number < lastMarked);
  return {
    damage: isRetained ? describeMarkedPoint(markedPoints, lastMarked) : undefined,
    isNewestBroken: lastMarked > newest.base.number,
  };
}
