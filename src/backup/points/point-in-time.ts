/** Chooses the backup for `--at TIME`. */
import { Unhealthy, UsageError } from '../../runtime/command-errors.js';
import { cutMsMax } from '../cut/cut.js';
import type { Manifest } from '../format/manifest.js';
import type { BackupRepository } from '../format/repository.js';

/**
 * Returns the newest consistent backup that cannot hold a write sent after `timeMs`. The
 * end of its cut decides, because writes still get into a backup after its `takenMs`. Damaged backups
 * are skipped with a warning.
 */
export async function findBackupBefore(
  repository: BackupRepository,
  timeMs: number,
): Promise<Manifest> {
  let best: Manifest | undefined;
  let hasSkipped = false;
  const isBetter = ({ isConsistent, takenMs, cutEndMs = takenMs + cutMsMax }: Manifest): boolean =>
    isConsistent && cutEndMs <= timeMs && takenMs > (best?.takenMs ?? -1);
  for await (const backup of repository.readBackups()) {
    const manifest = backup.kind === 'unreadable' ? undefined : backup.manifest;
    if (manifest !== undefined && !isBetter(manifest)) continue;
    if (backup.damage === undefined) best = manifest;
    else {
      repository.warn(`warning: skipping backup ${backup.name}, because ${backup.damage}`);
      hasSkipped = true;
    }
  }
  if (best !== undefined) return best;
  const { name } = repository.store;
  const rest = `backup from before ${new Date(timeMs).toISOString()}: see quorate backup list ${name}`;
  throw hasSkipped
    ? new Unhealthy(`${name} has no undamaged ${rest}`)
    : new UsageError(`${name} has no consistent ${rest}`);
}
