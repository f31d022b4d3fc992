/**
 * Describes the newest restorable point, for `cluster status`, the dashboard and the metrics. The
 * point's age counts from its report, so a wrong clock of `quorate backup run` does not affect it.
 */
import { findBackupStatus, isBackupMissed } from './backups.js';
import { formatDuration } from './format.js';
import type { ClusterOverview } from './overview.js';

export interface PointLabel {
  readonly number: number;
  /** The time of the point, by the clock of the process that took it. */
  readonly takenMs: number;
}

interface PointsSummary {
  readonly intervalMs: number;
  readonly newest: (PointLabel & { readonly ageMs: number }) | null;
  /** Why restore points are failing, or '' if they are not. */
  readonly failure: string;
}

interface PointProblem {
  readonly kind: 'restore_point_missed' | 'restore_point_failed';
  readonly text: string;
  readonly remedy: string;
}

const intervalsMax = 6;
/** A heavy transaction can delay a point by a minute, whatever the interval is. */
const overdueMsMin = 120_000;

/** Returns the age above which the newest restore point causes a warning. */
export function computePointAgeMsMax(intervalMs: number): number {
  return Math.max(overdueMsMin, intervalsMax * intervalMs);
}

/** Formats a point as in 'point 48211 from 2027-01-05T14:03:20.000Z'. */
export function formatPoint({ number, takenMs }: PointLabel): string {
  return `point ${number} from ${new Date(takenMs).toISOString()}`;
}

/** Returns null if restore points are off. */
export function summarizeRestorePoints(overview: ClusterOverview): PointsSummary | null {
  const points = findBackupStatus(overview)?.points;
  if (!points) return null;
  const { intervalMs, number, takenMs, waitedMs, failure } = points;
  const newest = number === 0 ? null : { number, takenMs, ageMs: waitedMs };
  return { intervalMs, newest, failure };
}

/** Returns one sentence with the age of the newest restorable point, or '' if points are off. */
export function describeRestorePoints(overview: ClusterOverview): string {
  const summary = summarizeRestorePoints(overview);
  if (summary === null) return '';
  const { newest, intervalMs } = summary;
  const state =
    newest === null
      ? 'but none is restorable until the next backup is complete'
      : `and the newest, number ${newest.number}, is ${formatDuration(newest.ageMs)} old`;
  return `Restore points are scheduled every ${formatDuration(intervalMs)}, ${state}.`;
}

/** Reports failing or overdue restore points as at most one problem. */
export function listRestorePointProblems(overview: ClusterOverview): PointProblem[] {
  const backups = findBackupStatus(overview);
  if (!backups?.points) return [];
  const { number, intervalMs, waitedMs, failure } = backups.points;
  // The first point becomes restorable only with a backup, so it may take as long as a backup.
  const awaitsBackup = number === 0 && !isBackupMissed(waitedMs, backups.intervalMs);
  const isMissed = !awaitsBackup && waitedMs > computePointAgeMsMax(intervalMs);
  if (!isMissed && failure === '') return [];
  const newest =
    number === 0 ? 'none is restorable' : `the newest is ${formatPoint(backups.points)}`;
  const action =
    failure === ''
      ? 'Check that `quorate backup run` is running. Its log says if the points wait for a backup.'
      : 'Correct the cause. `quorate backup run` retries by itself.';
  return [
    {
      kind: isMissed ? 'restore_point_missed' : 'restore_point_failed',
      text: `restore points are ${isMissed ? 'overdue' : 'failing'} (${newest})${failure && `: ${failure}`}`,
      remedy: `Recent writes cannot be restored, and do not reach a standby. ${action}`,
    },
  ];
}
