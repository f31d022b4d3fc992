/**
 * Deletes old backups and their packs (data files) by mark and sweep. It deletes only files that
 * Quorate has written, and only after it has read every manifest. Backups may be written
 * concurrently, so the order of the steps matters:
 *
 * Step 1: Read all manifests, list the packs, and choose the old backups. A failure up to here
 * deletes nothing.
 *
 * Step 2: Delete the old manifests. A backup that starts from now on can only share packs of the
 * retained backups.
 *
 * Step 3: If a backup is running, keep all packs. Each backup writes a marker file before it reuses
 * or writes a pack (attempt.ts).
 *
 * Step 4: Read the manifests that have appeared since, and delete the packs of step 1 that no
 * manifest references.
 *
 * Step 5: Delete the old restore points (retention/prune-points.ts).
 */
import { Unhealthy } from '../../runtime/command-errors.js';
import { readLeaseState } from '../writing/attempt.js';
import {
  damageMarkerPath,
  manifestPath,
  inProgressMarkerPath,
  parseStartTime,
  pendingMarkerPath,
  type BackupRepository,
  type BackupListing,
} from '../format/repository.js';
import type { Manifest } from '../format/manifest.js';
import { isSameCluster } from '../format/origin.js';
import {
  hasPackHeader,
  isPackName,
  isPackOf,
  listPacks,
  packDirectory,
  requirePacks,
} from '../format/packs.js';
import { dayMs, listPoints, planRetention, type ListedBackup } from './policy.js';
import { PointPruner, type RemovedPoints } from './prune-points.js';
import { stripTemporarySuffix } from '../stores/store.js';

/** A backup of version 0.4.0 or earlier has no heartbeat, and counts as killed after this time. */
const backupDurationMsMax = dayMs;

export interface PruneResult {
  /** The names of the deleted backups. */
  readonly backups: readonly string[];
  /** The number of deleted restore points. It is absent if the repository has none. */
  readonly points?: number;
  /** The number of deleted pack files. */
  readonly packs: number;
  /**
   * The name of a backup that is in progress, or was killed only recently. While there is
   * one, no pack is deleted.
   */
  readonly running: string | undefined;
}

/**
 * Deletes old backups of the cluster that wrote the latest one, and the packs that no remaining
 * backup references. It keeps the last `keep` backups, and the last backup of each of the last
 * `keepDaily` days that have one. Restore points are kept back to the oldest of the `keep` backups.
 */
export async function pruneBackups(
  repository: BackupRepository,
  keep: number,
  keepDaily = 0,
): Promise<PruneResult> {
  const { store } = repository;
  const pointPruner = await PointPruner.open(repository);
  const first = await repository.list();
  const all = await readBackups(repository, first.manifests);
  const originals = all.filter(({ isCopy }) => !isCopy);
  const { old, bases, havePointsExpired } = planRetention(
    repository,
    originals,
    { keep, keepDaily },
    pointPruner,
  );
  const kept = all.filter((backup) => !old.includes(backup));
  const files = await listPacks(
    store,
    all.flatMap(({ packs }) => packs),
  );
  // Older backups must not be deleted if the latest one cannot be restored.
  requirePacks(files, originals.at(-1)?.packs ?? []);
  const unused = await findUnusedPacks(repository, [...files.keys()], first.pending, { old, kept });

  const backups = old.map(({ name }) => name);
  for (const name of backups) {
    await store.remove(manifestPath(name));
    if (first.begun.includes(name)) await store.remove(inProgressMarkerPath(name));
  }
  const result = { backups, ...(await removeUnusedFiles(repository, first, kept, unused)) };

  // The previous prune has already deleted the packs of failed points up to the second newest backup.
  const removal =
    havePointsExpired && result.running === undefined
      ? pointPruner?.removeAll()
      : pointPruner?.removeBefore(bases[0] ?? 0, bases.at(-2) ?? 0);
  return addRemovedPoints(result, await removal);
}

/**
 * Deletes the files that failed attempts have left, and no backup. The result names a running
 * backup only if there are packs that stay because of it.
 */
export async function sweepLeftovers(repository: BackupRepository): Promise<PruneResult> {
  const pointPruner = await PointPruner.open(repository);
  const first = await repository.list();
  const kept = await readBackups(repository, first.manifests);
  const files = await repository.store.list(packDirectory);
  const unused = await findUnusedPacks(repository, [...files.keys()], first.pending, {
    old: [],
    kept,
  });
  const { packs, running } = await removeUnusedFiles(repository, first, kept, unused);
  // If every backup since the first point has failed, no point can be restored. However, packs without
  // any manifest suggest an unfinished copy, whose manifests may still arrive.
  const bases = listPoints(kept);
  const isUnfinishedCopy = kept.length === 0 && files.size > packs;
  const arePointsUseless =
    pointPruner !== undefined &&
    bases.length === 0 &&
    running === undefined &&
    !isUnfinishedCopy &&
    (await repository.list()).manifests.every((name) => first.manifests.includes(name));
  return addRemovedPoints(
    { backups: [], packs, running: unused.length > 0 ? running : undefined },
    await pointPruner?.removeBefore(arePointsUseless ? Infinity : 0, bases.at(-1) ?? 0),
  );
}

function addRemovedPoints(result: PruneResult, removed: RemovedPoints | undefined): PruneResult {
  if (removed === undefined) return result;
  return { ...result, points: removed.points, packs: result.packs + removed.packs };
}

/** Runs steps 3 and 4 from the top of this file. `first` is the listing of step 1. */
async function removeUnusedFiles(
  repository: BackupRepository,
  first: BackupListing,
  kept: readonly ListedBackup[],
  unused: readonly string[],
): Promise<Omit<PruneResult, 'backups'>> {
  const { store } = repository;
  // Without a manifest, nothing else shows that this location is a repository.
  if (kept.length === 0) await repository.rejectUnrelatedFiles();
  const running = await revokeKilledAttempts(repository, await relistBackups(repository, kept));
  if (running !== undefined) return { packs: 0, running };

  const used = collectPackNames(kept);
  for (const name of (await relistBackups(repository, kept)).manifests)
    if (!kept.some((backup) => backup.name === name))
      for (const { sha256 } of (await repository.readListedManifest(name)).packs) used.add(sha256);
  const removed = unused.filter((name) => !used.has(name));
  for (const name of removed) await store.remove(`${packDirectory}/${name}`);
  for (const name of first.damageMarkers)
    if (!used.has(name) && !kept.some(({ id }) => id === name))
      await store.remove(damageMarkerPath(name));
  // A revoked attempt may still write its manifest, which must not count towards `keep`. So its
  // `.pending` marker stays until all retained backups are newer.
  const oldest = kept.find(({ isCopy }) => !isCopy)?.name ?? '';
  for (const name of first.pending) if (name < oldest) await store.remove(pendingMarkerPath(name));
  for (const path of first.temporaryFiles) await store.remove(path);
  return { packs: removed.length, running: undefined };
}

/** Deletes the markers of killed attempts, and returns the newest attempt that may be running. */
async function revokeKilledAttempts(
  repository: BackupRepository,
  { begun, manifests }: BackupListing,
): Promise<string | undefined> {
  let running: string | undefined;
  for (const name of begun) {
    // A complete backup still has its marker if its credentials forbid deletion, or if it is about
    // to check that marker. It would withdraw its manifest if the marker were gone.
    const isComplete = manifests.includes(name);
    const lease = isComplete ? 'unknown' : await readLeaseState(repository, name);
    const isOld = repository.clock.wallMs() - parseStartTime(name) >= backupDurationMsMax;
    if (lease === 'expired' || (lease === 'unknown' && isOld))
      await repository.store.remove(inProgressMarkerPath(name));
    else if (!isComplete) running = name;
  }
  return running;
}

/** Returns the named backups, oldest first. Rejects with Unhealthy if a manifest is unreadable. */
async function readBackups(
  repository: BackupRepository,
  names: readonly string[],
): Promise<readonly ListedBackup[]> {
  const backups: ListedBackup[] = [];
  let latest: Manifest | undefined;
  // The latest manifest is read first, so that the slots of the others need not stay in memory.
  for await (const backup of repository.readBackups(names)) {
    if (backup.kind === 'unreadable') throw new Unhealthy(backup.damage);
    const { name, manifest, damage, fileDamage, isConfirmed } = backup;
    const { id, identity, takenMs, packs } = manifest;
    const isCopy = backup.kind === 'copy';
    if (!isCopy) latest ??= manifest;
    const isForeign = latest !== undefined && !isSameCluster(manifest, latest);
    const isSound = manifest.isConsistent && damage === undefined;
    backups.push({
      name,
      id,
      takenMs,
      point: manifest.point?.number,
      isConfirmed,
      isCopy,
      isSound,
      canCarryPoints: manifest.isConsistent && fileDamage === undefined,
      hasIdentity: identity !== undefined,
      isForeign,
      packs,
    });
  }
  return backups.reverse();
}

function collectPackNames(backups: readonly ListedBackup[]): Set<string> {
  return new Set(backups.flatMap(({ packs }) => packs.map(({ sha256 }) => sha256)));
}

/** Returns the files in `data/` that Quorate has written and that no retained backup references. */
async function findUnusedPacks(
  { store }: BackupRepository,
  files: readonly string[],
  pending: readonly string[],
  { old, kept }: Readonly<Record<'old' | 'kept', readonly ListedBackup[]>>,
): Promise<readonly string[]> {
  const [used, freed] = [collectPackNames(kept), collectPackNames(old)];
  // A location without manifests may be one that an operator is still copying. There, only the packs
  // of attempts with a `.pending` marker are deleted.
  const hasBackups = kept.some(({ isCopy }) => !isCopy);
  const unused: string[] = [];
  for (const name of files) {
    if (used.has(name) || !isPackName(stripTemporarySuffix(name))) continue;
    // Other tools also name files by their SHA-256, so an unreferenced file is deleted only if it
    // looks like a pack.
    if (
      freed.has(name) ||
      name !== stripTemporarySuffix(name) ||
      (await (hasBackups ? hasPackHeader(store, name) : isPackOf(store, name, pending)))
    )
      unused.push(name);
  }
  return unused;
}

/**
 * Lists the backups again. Rejects if a retained backup is missing, because the listing may then
 * lack others as well.
 */
async function relistBackups(
  repository: BackupRepository,
  kept: readonly ListedBackup[],
): Promise<BackupListing> {
  const listing = await repository.list();
  const lost = kept.find(({ name }) => !listing.manifests.includes(name));
  if (lost === undefined) return listing;
  throw new Unhealthy(
    `${repository.store.name} has stopped listing backup ${lost.name}, so no data files were removed: repeat this command ` +
      'when no other prune is running',
  );
}
