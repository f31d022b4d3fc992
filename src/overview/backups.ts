/** Describes the state of scheduled backups, for `cluster status`, the dashboard and the metrics. */
import type { BackupStatus } from '../../proto/messages.js';
import { decodeBackupHealth, type BackupHealth } from './backup-report.js';
import { countNoun, formatDuration } from './format.js';
import { findLeadingReply, type ClusterOverview } from './overview.js';

type Replies = Pick<ClusterOverview, 'nodes' | 'groups'>;

interface BackupProblem {
  readonly kind: 'backup_missed' | 'backup_failed' | 'backup_damaged';
  readonly text: string;
  readonly remedy: string;
}

/** A backup counts as missed after this many intervals without one. */
const intervalsMax = 2;

export function isBackupMissed(waitedMs: number, intervalMs: number): boolean {
  return waitedMs > intervalsMax * intervalMs;
}

/** Returns the state of scheduled backups, if any. */
export function findBackupStatus(replies: Replies): BackupStatus | undefined {
  return findLeadingReply(replies)?.backups ?? undefined;
}

/** Returns null if no backups are scheduled. */
export function summarizeBackups(
  replies: Replies,
): (BackupHealth & Pick<BackupStatus, 'intervalMs'>) | null {
  const status = findBackupStatus(replies);
  return status === undefined
    ? null
    : { ...decodeBackupHealth(status), intervalMs: status.intervalMs };
}

/** Returns one sentence that gives the time of the last good backup. */
export function describeBackups(replies: Replies): string {
  const summary = summarizeBackups(replies);
  if (summary === null) return 'No backups are scheduled.';
  const { lastGood, intervalMs } = summary;
  const last =
    lastGood === null
      ? 'but there is no good one'
      : `and the last good one is from ${new Date(lastGood.takenMs).toISOString()}`;
  return `Backups are scheduled every ${formatDuration(intervalMs)}, ${last}.`;
}

export function listBackupProblems(replies: Replies): BackupProblem[] {
  const status = findBackupStatus(replies);
  if (status === undefined) return [];
  const { damaged, failure } = decodeBackupHealth(status);
  const problems = listScheduleProblems(status, failure);
  if (damaged > 0)
    problems.push({
      kind: 'backup_damaged',
      text: `the backup location has ${countNoun(damaged, 'damaged backup')}`,
      remedy:
        'Check its storage. `quorate backup list` names the damaged files: replace them from a copy, or remove the ' +
        'manifests of those backups.',
    });
  return problems;
}

/**
 * Reports failing or missed backups. It returns at most one problem, even if a failure has also
 * caused a missed backup.
 */
function listScheduleProblems(
  { name, takenMs, intervalMs, waitedMs }: BackupStatus,
  failure: string,
): BackupProblem[] {
  const isMissed = isBackupMissed(waitedMs, intervalMs);
  if (!isMissed && failure === '') return [];
  const last = name === '' ? 'none yet' : `the last is from ${new Date(takenMs).toISOString()}`;
  const action =
    failure === ''
      ? 'Check that `quorate backup run` is running, and that a backup takes less than its interval.'
      : 'Correct the cause, and check that `quorate backup run` is running. It retries by itself.';
  return [
    {
      kind: isMissed ? 'backup_missed' : 'backup_failed',
      text: `backups are ${isMissed ? 'overdue' : 'failing'} (${last})${failure && `: ${failure}`}`,
      remedy: `${action} If you stopped it on purpose, run \`quorate backup unschedule\`.`,
    },
  ];
}
