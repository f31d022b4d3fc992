/** Finds the backup that `restore` and `cat` read, by its name or with `--at`. */
import { z } from 'zod';
import type { Manifest } from '../../backup/manifest.js';
import { findBackupBefore } from '../../backup/point-in-time.js';
import type { BackupRepository } from '../../backup/repository.js';
import { formatDuration, UsageError } from '../output.js';

/** The time zone is required, because a wrong guess would select a backup from after the accident. */
const timeSchema = z.union([
  z.iso.datetime({ offset: true }),
  z.iso.datetime({ offset: true, precision: z.TimePrecision.Minute }),
]);

/** With `at`, prints and returns the gap: the time before `at` whose writes the backup lacks. */
export async function chooseBackup(
  repository: BackupRepository,
  name: string | undefined,
  at: string | undefined,
): Promise<{ readonly manifest: Manifest; readonly gapMs?: number }> {
  if (at === undefined) return { manifest: await repository.read(name) };
  if (name !== undefined) throw new UsageError('give either the name of a backup or --at');
  if (!timeSchema.safeParse(at).success)
    throw new UsageError(
      `--at must be an ISO 8601 time with its zone, such as 2026-05-04T13:30Z or 2026-05-04T15:30:00+02:00, got '${at}'`,
    );
  const manifest = await findBackupBefore(repository, Date.parse(at));
  const gapMs = Date.parse(at) - manifest.takenMs;
  repository.warn(
    `using backup ${manifest.id}, which lacks the writes of the ${formatDuration(gapMs)} before ${at}`,
  );
  return { manifest, gapMs };
}
