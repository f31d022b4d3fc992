/** Describes the state of scheduled backups, for `cluster status`, the dashboard and the metrics. */
import type { BackupStatus } from '../../proto/messages.js';
import { metadataGroupId, type ClusterOverview } from './overview.js';

type Replies = Pick<ClusterOverview, 'nodes' | 'groups'>;

interface BackupProblem {
  readonly kind: 'backup_missed' | 'backup_failed';
  readonly text: string;
  readonly remedy: string;
}

/** A backup counts as missed after this many intervals without one. */
const intervalsMax = 2;

/** Returns the state of scheduled backups, if any. The metadata leader has the most recent one. */
function findBackupStatus({ nodes, groups }: Replies): BackupStatus | undefined {
  const leader = groups.find(({ id }) => id === metadataGroupId)?.leader?.node;
  const source =
    nodes.find(({ node }) => node.nodeId === leader) ?? nodes.find(({ reply }) => reply);
  return source?.reply?.backups ?? undefined;
}

/**
 * Reports failing or missed backups. It returns at most one problem, even if a failure has also
 * caused a missed backup.
 */
export function listBackupProblems(replies: Replies): BackupProblem[] {
  const status = findBackupStatus(replies);
  if (status === undefined) return [];
  const { name, takenMs, intervalMs, waitedMs, failure } = status;
  const isMissed = waitedMs > intervalsMax * intervalMs;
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
