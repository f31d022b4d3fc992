/** Converts, compares and names the states of a source that can be the target of a standby. */
import type { StandbyInfo, StandbyTarget } from '../../../proto/messages.js';
import type { Manifest } from '../format/manifest.js';

/** The record of a standby, in which an absent field is never null. */
export type StandbyRecord = { [K in keyof StandbyInfo]: Exclude<StandbyInfo[K], null> };

/** Returns the target that copies a backup. One that was not taken at a restore point has the point 0. */
export function toBackupTarget(manifest: Manifest): StandbyTarget {
  const { id, point: { number = 0, sha256 = '' } = {}, cutEndMs = manifest.takenMs } = manifest;
  return { id: 0, point: number, basePoint: number, backup: id, takenMs: cutEndMs, hash: sha256 };
}

/** A point and the backup that was taken from its cut are the same state. */
export function isSameState(a: StandbyTarget, b: StandbyTarget | undefined): boolean {
  return a.hash === b?.hash && (a.point > 0 || a.backup === b.backup);
}

/** Returns the applied target if every slot holds exactly its data. */
export function findCompleteState({
  target,
  applied,
  divergence,
}: StandbyRecord): StandbyTarget | undefined {
  return target?.id === applied?.id && divergence === '' ? applied : undefined;
}

/** Returns a text such as "point 48211". */
export function nameState({ point, backup }: StandbyTarget): string {
  return point > 0 ? `point ${point}` : `backup ${backup}`;
}

/** Returns a text such as "point 48211, taken at 2027-01-05T14:03:20.000Z". */
export function describeState(target: StandbyTarget): string {
  return `${nameState(target)}, taken at ${new Date(target.takenMs).toISOString()}`;
}

/**
 * Returns the way to ask `standby promote` for the applied state, after a command with these options.
 * With `--rewind`, a number always means the location's point, which may be another one or may be lost.
 */
export function askForApplied(
  { point }: StandbyTarget,
  { rewind = false }: { readonly rewind?: boolean } = {},
): string {
  if (point === 0) return '--force without the location';
  return `--point ${point}${rewind ? ' and no --rewind' : ''}`;
}
