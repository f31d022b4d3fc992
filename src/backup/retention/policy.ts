/** Decides which backups and restore points a prune retains. It reads and deletes no files. */
import type { Pack } from '../format/manifest.js';
import { manifestPath, type BackupRepository } from '../format/repository.js';
import type { PointPruner } from './prune-points.js';

export const dayMs = 86_400_000;

export interface ListedBackup {
  readonly name: string;
  /** The id in the manifest, which a copy shares with its original. */
  readonly id: string;
  readonly takenMs: number;
  /** The number of the restore point that has the same cut. */
  readonly point: number | undefined;
  /** True for a manifest that an operator has copied to another name. It is never pruned. */
  readonly isCopy: boolean;
  readonly isConfirmed: boolean;
  readonly hasIdentity: boolean;
  /** True if the latest backup is from another cluster than this one. */
  readonly isForeign: boolean;
  /** True if the backup is a consistent cut, and has no known damage. */
  readonly isSound: boolean;
  /** True if the backup is a consistent cut with intact files, even if its source was damaged. */
  readonly canCarryPoints: boolean;
  readonly packs: readonly Pack[];
}

export interface RetentionPlan {
  /** The backups to delete. */
  readonly old: readonly ListedBackup[];
  /** The point numbers of the backups whose later points are retained, in ascending order. */
  readonly bases: readonly number[];
  /** True if points were switched off before the oldest of the `keep` backups. */
  readonly havePointsExpired: boolean;
}

/** Plans a prune. `originals` has all backups except for copied manifests, oldest first. */
export function planRetention(
  repository: BackupRepository,
  originals: readonly ListedBackup[],
  { keep, keepDaily }: Readonly<Record<'keep' | 'keepDaily', number>>,
  pointPruner: PointPruner | undefined,
): RetentionPlan {
  const recent = chooseRetained(originals, keep, 0);
  const havePointsExpired =
    recent.length > 0 &&
    recent.every(
      ({ point, takenMs }) =>
        point === undefined && pointPruner?.hasStoppedBefore(takenMs) !== false,
    );
  // Backups that `backup create` has taken must not displace the one that new points need.
  const pointBase = havePointsExpired ? undefined : originals.findLast(isPointBase);
  const old = chooseOldBackups(
    repository,
    originals,
    new Set(chooseRetained(originals, keep, keepDaily)),
    pointBase,
  );
  const bases = listPoints(
    originals.filter(
      (backup) => backup === pointBase || backup.isForeign || recent.includes(backup),
    ),
  );
  return { old, bases, havePointsExpired: havePointsExpired && bases.length === 0 };
}

function isPointBase({ point, canCarryPoints, isConfirmed, isForeign }: ListedBackup): boolean {
  return point !== undefined && canCarryPoints && isConfirmed && !isForeign;
}

/** Returns the numbers of the points that these backups name, in ascending order. */
export function listPoints(backups: readonly ListedBackup[]): readonly number[] {
  return backups.flatMap(({ point }) => point ?? []).sort((a, b) => a - b);
}

/** Returns the backups that `keep` and `keepDaily` retain. */
function chooseRetained(
  originals: readonly ListedBackup[],
  keep: number,
  keepDaily: number,
): readonly ListedBackup[] {
  const own = originals.filter(({ isForeign }) => !isForeign);
  const listRetained = (backups: readonly ListedBackup[]): readonly ListedBackup[] => {
    // Days (in UTC) without a backup are not counted, so an outage expires no backup.
    const lastByDay = new Map(
      backups.map((backup) => [Math.floor(backup.takenMs / dayMs), backup]),
    );
    return [...backups.slice(-keep), ...[...lastByDay.values()].reverse().slice(0, keepDaily)];
  };
  // An attempt may still delete its unconfirmed manifest, so that must not displace any backup.
  const confirmed = own.filter(({ isConfirmed }) => isConfirmed);
  // A damaged or inconsistent backup must not displace a sound one.
  const sound = confirmed.filter(({ isSound }) => isSound);
  return [own, confirmed, sound].flatMap(listRetained);
}

/** Chooses the backups to delete. None is deleted in favour of another cluster's backup. */
function chooseOldBackups(
  repository: BackupRepository,
  originals: readonly ListedBackup[],
  retained: ReadonlySet<ListedBackup>,
  pointBase: ListedBackup | undefined,
): readonly ListedBackup[] {
  const own = originals.filter(({ isForeign }) => !isForeign);
  const old = own.filter((backup) => !retained.has(backup));
  // Change numbers cannot prove that two clusters are the same, so one such backup always stays.
  const unproven = own.findLast(({ hasIdentity }) => !hasIdentity);
  const warn = ({ name }: ListedBackup, reason: string): void => {
    repository.warn(
      `warning: backup ${name} is kept, because ${reason}: remove ${manifestPath(name)} if you no longer need it`,
    );
  };
  for (const backup of originals)
    if (backup.isForeign) warn(backup, 'the latest backup is from another cluster');
  if (unproven !== undefined && old.includes(unproven))
    warn(unproven, 'it is the last one without a cluster identity');
  if (pointBase !== undefined && old.includes(pointBase))
    warn(pointBase, 'the newest restore points need it');
  return old.filter((backup) => backup !== unproven && backup !== pointBase);
}
