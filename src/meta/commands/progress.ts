/**
 * Distinguishes progress reports from other changes of the topology. Restore points and a standby raise the
 * map version every few seconds, although no node acts on the change. `Topology.stableVersion` then
 * keeps the version of the last other change.
 *
 * For example, an operator reads version 20, and two points follow. A command that is conditional
 * on version 20 still applies at version 22.
 */
import { isPointProgress } from '../topology/backup-schedule.js';
import type { Topology } from '../topology/topology.js';
import type { MetaCommand } from './schema.js';

/** Sets or removes `stableVersion` in the topology `after`, which the command has produced. */
export function trackStableVersion(
  before: Topology,
  command: MetaCommand,
  after: Topology,
): Topology {
  const isProgress =
    command.kind === 'updateStandby' ||
    (command.kind === 'recordBackup' && isPointProgress(before.backups, command));
  // A command of any kind can also start queued migrations, or assign read replicas.
  if (isProgress && after.migrations === before.migrations && after.shards === before.shards)
    return { ...after, stableVersion: before.stableVersion ?? before.version };
  const { stableVersion: _, ...topology } = after;
  return topology;
}
