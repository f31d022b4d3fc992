/** Finds the backup that `restore` and `cat` read, by its name or with `--at`. */
import type { Manifest } from '../../backup/format/manifest.js';
import { findBackupBefore } from '../../backup/points/point-in-time.js';
import type { BackupRepository } from '../../backup/format/repository.js';
import { formatDuration, Unhealthy, UsageError } from '../output.js';
import { parseTime } from './parse-time.js';

/**
 * Reads the manifest of the named backup, or of the last backup before the time `at`. In the second
 * case it also prints and returns the gap between that backup and `at`, whose writes the backup
 * lacks.
 */
export async function chooseBackup(
  repository: BackupRepository,
  name: string | undefined,
  at: string | undefined,
): Promise<{ readonly manifest: Manifest; readonly gapMs?: number }> {
  if (at === undefined) return { manifest: await chooseByName(repository, name) };
  if (name !== undefined) throw new UsageError('give either the name of a backup or --at');
  const manifest = await findBackupBefore(repository, parseTime(at));
  return { manifest, ...reportGap(repository, `backup ${manifest.id}`, manifest, at) };
}

/** Prints which backup or point is used. With `at`, also prints and returns its distance from that time. */
export function reportGap(
  repository: BackupRepository,
  subject: string,
  { takenMs }: Pick<Manifest, 'takenMs'>,
  at: string | undefined,
): { readonly gapMs?: number } {
  if (at === undefined) {
    repository.warn(`using ${subject}`);
    return {};
  }
  const gapMs = parseTime(at) - takenMs;
  repository.warn(
    `using ${subject}, which lacks the writes of the ${formatDuration(gapMs)} before ${at}`,
  );
  return { gapMs };
}

/**
 * Returns the named or the latest backup. A damaged one is accepted only by its name, which lets a
 * user recover its intact keys. There is no fallback to an older backup, which would silently lose
 * writes (D564).
 */
async function chooseByName(repository: BackupRepository, name = 'latest'): Promise<Manifest> {
  const { manifest, damage } = await repository.find(name);
  if (damage === undefined) return manifest;
  if (name !== 'latest') {
    repository.warn(`warning: backup ${name} is damaged: ${damage}`);
    return manifest;
  }
  const { lastGood } = await repository.assessBackups();
  const other = lastGood === undefined ? '' : `, or name the last good backup, ${lastGood.id}`;
  throw new Unhealthy(
    `the latest backup, ${manifest.id}, is damaged, because ${damage}: replace that file from a copy and run ` +
      `quorate backup verify${other}`,
  );
}
