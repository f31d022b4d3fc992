/** Implements `quorate backup prune`, whose options and output `quorate backup run` shares. */
import { pruneBackups, type PruneResult } from '../../backup/retention/prune.js';
import { parseInteger } from '../options.js';
import { prepareWriting } from './location-owner.js';
import { openRepository } from './repository-commands.js';

export interface RetentionFlags {
  readonly keep: string;
  readonly keepDaily?: string;
}

export function parseRetention({
  keep,
  keepDaily = '0',
}: RetentionFlags): Record<keyof RetentionFlags, number> {
  return {
    keep: parseInteger('--keep', keep, 1, 100_000),
    keepDaily: parseInteger('--keep-daily', keepDaily, 0, 100_000),
  };
}

export async function runPrune(path: string, flags: RetentionFlags): Promise<void> {
  const { keep, keepDaily } = parseRetention(flags);
  const repository = prepareWriting(await openRepository(path));
  const result = await pruneBackups(repository, keep, keepDaily);
  // A location with neither backups nor leftovers is probably mistyped, so this read fails for it.
  if (result.packs === 0 && result.running === undefined) await repository.read();
  printPruneResult(result, console.log);
}

export function printPruneResult(
  { backups, points, packs, running }: PruneResult,
  log: (line: string) => void,
): void {
  const pointCount = points === undefined ? '' : `, ${points} restore points`;
  log(`${backups.length} backups${pointCount} and ${packs} files removed`);
  if (running === undefined) return;
  console.error(
    `no data files were removed, because backup ${running} is being written, or was killed only recently: repeat ` +
      `this command when it has ended; if no backup is running, remove backups/${running}.begun first`,
  );
}
