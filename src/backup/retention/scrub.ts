/**
 * Rolling verification (scrubbing) of a repository. Incremental backups never reread unchanged
 * packs, so damage could go unnoticed until a restore. A pack's hash therefore gives it a fixed
 * time of the week, and each scrub reads the packs whose time has come since the previous one.
 * The next manifest stores how far the scrub got, so restarts and outages skip no pack.
 */
import { addToGroup } from '../../runtime/collections.js';
import { messageOf } from '../../runtime/errors.js';
import type { Manifest } from '../format/manifest.js';
import { listPacks, readAndVerifyPack, UnreadablePack } from '../format/packs.js';
import { damageMarkerPath, type BackupRepository } from '../format/repository.js';
import { PointChecker } from './check-points.js';
import { isPackDue, type RunInterval } from '../format/rotation.js';
import { ContentMismatch, verifyBackup } from '../format/verify.js';

export const scrubPeriodMs = 7 * 86_400_000;

export interface ScrubResult {
  /** All packs that were due up to this time have been read. */
  readonly untilMs: number;
  readonly packsRead: number;
  /** True if a pack could not be read, and was not yet marked as damaged. */
  readonly hasNewFailure: boolean;
}

/**
 * Reads the packs that are due, and marks those that are damaged. It also reads the marked ones,
 * which may have been repaired. Rejects if the repository as a whole is unreachable.
 */
export async function scrubRepository(
  repository: BackupRepository,
  nowMs: number,
  signal: AbortSignal,
): Promise<ScrubResult> {
  const { backupsByPack, sinceMs } = await indexPacks(repository, nowMs);
  const { damagedPacks } = await repository.list();
  const due = [...backupsByPack].filter(
    ([sha256]) =>
      damagedPacks.has(sha256) || isPackDue(sha256, scrubPeriodMs, { sinceMs, untilMs: nowMs }),
  );
  let hasNewFailure = false;
  for (const [sha256, backups] of due) {
    signal.throwIfAborted();
    try {
      await readAndVerifyPack(repository.store, sha256);
      if (damagedPacks.has(sha256)) await repository.clearMarker(damageMarkerPath(sha256));
    } catch (error) {
      signal.throwIfAborted();
      // The failure may not mean damage, so the backups are listed again. In an outage the listing
      // fails too, and after a concurrent prune it lacks the backups that used the pack.
      const { manifests } = await repository.list();
      const affected = backups.filter((name) => manifests.includes(name));
      if (affected.length === 0 || damagedPacks.has(sha256)) continue;
      hasNewFailure = true;
      // A refused or failed request proves nothing about the pack.
      if (!(error instanceof UnreadablePack)) {
        repository.warn(
          `warning: ${affected.join(', ')} could not be checked: ${messageOf(error)}`,
        );
        continue;
      }
      repository.warn(`warning: ${affected.join(', ')} cannot be restored: ${messageOf(error)}`);
      await repository.markDamaged(sha256);
    }
  }
  const pointFilesRead = await scrubPoints(repository, { sinceMs, untilMs: nowMs }, signal);
  return { untilMs: nowMs, packsRead: due.length + pointFilesRead, hasNewFailure };
}

/**
 * Checks the chain of all restore points, and reads the files of those that are due. Returns the
 * number of files read. A failure only prints a warning, because backups do not depend on points.
 */
async function scrubPoints(
  repository: BackupRepository,
  interval: RunInterval,
  signal: AbortSignal,
): Promise<number> {
  const checker = new PointChecker(repository, {
    isDue: ({ hash }) => isPackDue(hash, scrubPeriodMs, interval),
    signal,
  });
  try {
    for await (const { damage } of checker.checkSegments())
      if (damage !== undefined) repository.warn(`warning: ${damage}`);
  } catch (error) {
    signal.throwIfAborted();
    repository.warn(`warning: the restore points could not be checked: ${messageOf(error)}`);
  }
  return checker.filesRead;
}

/** Verifies a whole backup, and sets or clears the damage markers of it and its packs accordingly. */
export async function verifyAndMark(
  repository: BackupRepository,
  manifest: Manifest,
  onProgress?: (slots: number) => void,
): Promise<void> {
  const { damagedPacks, mismatched } = await repository.list();
  const files = await listPacks(repository.store, manifest.packs);
  try {
    await verifyBackup(repository, manifest, onProgress);
  } catch (error) {
    // A missing pack needs no marker, because every command sees that it is missing.
    const isPackDamaged = error instanceof UnreadablePack && files.has(error.sha256);
    if (isPackDamaged || error instanceof ContentMismatch)
      await repository
        .markDamaged(error instanceof UnreadablePack ? error.sha256 : manifest.id)
        .catch((reason: unknown) => {
          repository.warn(
            `warning: other commands will not know of this damage: ${messageOf(reason)}`,
          );
        });
    throw error;
  }
  if (mismatched.includes(manifest.id)) await repository.clearMarker(damageMarkerPath(manifest.id));
  for (const { sha256 } of manifest.packs)
    if (damagedPacks.has(sha256)) await repository.clearMarker(damageMarkerPath(sha256));
}

/** Finds the backups that use each pack, and the time at which the previous scrub ended. */
async function indexPacks(
  repository: BackupRepository,
  nowMs: number,
): Promise<{ readonly backupsByPack: ReadonlyMap<string, string[]>; readonly sinceMs: number }> {
  const backupsByPack = new Map<string, string[]>();
  let [oldestMs, scrubbedMs] = [nowMs, -1];
  for await (const backup of repository.readBackups()) {
    if (backup.kind === 'unreadable') continue;
    const { packs, takenMs, scrubbedUntilMs = -1 } = backup.manifest;
    oldestMs = Math.min(oldestMs, takenMs);
    // A time in the future comes from a wrong clock, and would suspend scrubbing until then.
    if (scrubbedUntilMs <= nowMs) scrubbedMs = Math.max(scrubbedMs, scrubbedUntilMs);
    for (const { sha256 } of packs) addToGroup(backupsByPack, sha256, backup.name);
  }
  return { backupsByPack, sinceMs: scrubbedMs < 0 ? oldestMs : scrubbedMs };
}
