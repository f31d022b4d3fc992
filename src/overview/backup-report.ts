/**
 * Encodes the field `failure` in a report of `quorate backup run`. Known damage is a prefix of that
 * text and not a field of its own, because the stored report has no such field.
 *
 * Example: "damaged backups: 2, the newest is 20261231-070233-834-215401; the disk is full".
 */
import type { RecordBackupRequest } from '../../proto/messages.js';

const failureLengthMax = 1000;
const damagePattern = /^damaged backups: (\d+), the newest is .*?(, no good one is left)?(?:; |$)/;

export interface BackupHealth {
  /** The newest backup without known damage, or null if there is none. */
  readonly lastGood: { readonly name: string; readonly takenMs: number } | null;
  /** The number of backups that are known to be damaged. */
  readonly damaged: number;
  /** Why the last attempt failed, or '' if it succeeded. */
  readonly failure: string;
}

/** `damaged` has the names of the damaged backups, newest first. */
export function encodeBackupFailure(
  damaged: readonly string[],
  failure: string,
  hasGoodBackup: boolean,
): string {
  const [newest] = damaged;
  const suffix = hasGoodBackup ? '' : ', no good one is left';
  const damage = newest && `damaged backups: ${damaged.length}, the newest is ${newest}${suffix}`;
  return toReportLine([damage, failure].filter(Boolean).join('; '));
}

/** Turns the text of a failure into the single line of limited length that a report allows. */
export function toReportLine(text: string): string {
  return text.replaceAll(/\p{Cc}+/gu, ' ').slice(0, failureLengthMax);
}

export function decodeBackupHealth({ name, takenMs, failure }: RecordBackupRequest): BackupHealth {
  const [prefix = '', count = 0, noneLeft] = damagePattern.exec(failure) ?? [];
  return {
    // If no good backup is left, the cluster still has the name from an earlier report.
    lastGood: name === '' || noneLeft !== undefined ? null : { name, takenMs },
    damaged: Number(count),
    failure: failure.slice(prefix.length),
  };
}
