/**
 * Rolling verification (scrubbing) of a repository. Incremental backups never reread unchanged
 * packs, so damage could go unnoticed until a restore. A pack's hash therefore gives it a fixed
 * time of the week, and each scrub reads the packs whose time has come since the previous one.
 * The next manifest stores how far the scrub got, so restarts and outages skip no pack (D362).
 */
import { messageOf } from '../errors.js';
import { readAndVerifyPack } from './packs.js';
import type { BackupRepository } from './repository.js';

export const scrubPeriodMs = 7 * 86_400_000;

export interface ScrubResult {
  /** All packs that were due up to this time have been read. */
  readonly untilMs: number;
  readonly packsRead: number;
  /** The names of the backups that need a pack that could not be read. */
  readonly damagedBackups: ReadonlySet<string>;
}

/** Reads the packs that are due. Rejects if the repository as a whole is unreachable. */
export async function scrubRepository(
  repository: BackupRepository,
  nowMs: number,
  signal: AbortSignal,
): Promise<ScrubResult> {
  const { backupsByPack, sinceMs } = await indexPacks(repository, nowMs);
  const due = [...backupsByPack].filter(([sha256]) => isPackDue(sha256, sinceMs, nowMs));
  const damagedBackups = new Set<string>();
  for (const [sha256, backups] of due) {
    signal.throwIfAborted();
    try {
      await readAndVerifyPack(repository.store, sha256);
    } catch (error) {
      // The failure may not mean damage, so the backups are listed again. In an outage the listing
      // fails too, and after a concurrent prune it lacks the backups that used the pack.
      const { manifests } = await repository.list();
      const affected = backups.filter((name) => manifests.includes(name));
      for (const name of affected) damagedBackups.add(name);
      if (affected.length > 0)
        repository.warn(`warning: ${affected.join(', ')} cannot be restored: ${messageOf(error)}`);
    }
  }
  return { untilMs: nowMs, packsRead: due.length, damagedBackups };
}

/** Finds the backups that use each pack, and the time at which the previous scrub ended. */
async function indexPacks(
  repository: BackupRepository,
  nowMs: number,
): Promise<{ readonly backupsByPack: ReadonlyMap<string, string[]>; readonly sinceMs: number }> {
  const backupsByPack = new Map<string, string[]>();
  let [oldestMs, scrubbedMs] = [nowMs, -1];
  for await (const [name, { packs, takenMs, scrubbedUntilMs = -1 }] of repository.readIntact()) {
    oldestMs = Math.min(oldestMs, takenMs);
    // A time in the future comes from a wrong clock, and would suspend scrubbing until then.
    if (scrubbedUntilMs <= nowMs) scrubbedMs = Math.max(scrubbedMs, scrubbedUntilMs);
    for (const { sha256 } of packs) {
      const backups = backupsByPack.get(sha256) ?? [];
      backups.push(name);
      backupsByPack.set(sha256, backups);
    }
  }
  return { backupsByPack, sinceMs: scrubbedMs < 0 ? oldestMs : scrubbedMs };
}

function isPackDue(sha256: string, sinceMs: number, untilMs: number): boolean {
  const offsetMs = Number.parseInt(sha256.slice(0, 12), 16) % scrubPeriodMs;
  const countTurns = (timeMs: number): number => Math.floor((timeMs - offsetMs) / scrubPeriodMs);
  return countTurns(untilMs) > countTurns(sinceMs);
}
