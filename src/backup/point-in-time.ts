/** Chooses the backup for `--at TIME`. */
import { UsageError } from '../command-errors.js';
import { cutMsMax } from './cut.js';
import type { Manifest } from './manifest.js';
import type { BackupRepository } from './repository.js';

/**
 * Returns the newest consistent backup that cannot hold a write sent after `timeMs` (D363). The
 * end of its cut decides, because writes still get into a backup after its `takenMs`.
 */
export async function findBackupBefore(
  repository: BackupRepository,
  timeMs: number,
): Promise<Manifest> {
  let best: Manifest | undefined;
  for await (const [, manifest] of repository.readIntact()) {
    const { isConsistent, takenMs, cutEndMs = takenMs + cutMsMax } = manifest;
    if (isConsistent && cutEndMs <= timeMs && takenMs >= (best?.takenMs ?? 0)) best = manifest;
  }
  if (best !== undefined) return best;
  const { name } = repository.store;
  throw new UsageError(
    `${name} has no consistent backup from before ${new Date(timeMs).toISOString()}: see quorate backup list ${name}`,
  );
}
