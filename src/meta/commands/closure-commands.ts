/**
 * Applies the commands that close a primary for a planned promotion, and that reopen it.
 *
 * Invariant: a cluster is closed for at most one standby, and reopening is a compare-and-swap on the
 * latest request to close it. For example, `standby reopen` cancels a promotion, and a new one finds the
 * cluster still closed. The reopening then fails, because it has not cancelled that one.
 */
import { lacksClosure } from '../topology/closure.js';
import type { Topology } from '../topology/topology.js';
import { changed, rejected, unchanged, type CommandEffect } from './effect.js';
import { isPermissionCommand } from './permission-schema.js';
import type { CommandOf, MetaCommand, Rejection } from './schema.js';
import { movesKeys } from './standby-commands.js';

export function applyCloseCluster(
  topology: Topology,
  { standby, loggedVersion, nowMs }: CommandOf<'closeCluster'>,
): CommandEffect {
  const version = topology.version + 1;
  const fresh = { standby, sinceMs: nowMs, firstVersion: version, lastVersion: version };
  if (loggedVersion !== undefined)
    return lacksClosure(topology, { standby, mapVersion: loggedVersion })
      ? changed({ ...topology, closure: fresh })
      : unchanged();
  const { closure = fresh, clusterId } = topology;
  if (closure.standby !== standby)
    return rejected(
      'isClosed',
      `cluster '${clusterId}' is already closed for another standby, ${closure.standby}: promote that one, or run quorate standby reopen`,
    );
  return changed({ ...topology, closure: { ...closure, lastVersion: version } });
}

export function applyReopenCluster(
  { closure, ...topology }: Topology,
  { lastVersion }: CommandOf<'reopenCluster'>,
): CommandEffect {
  if (closure === undefined) return unchanged();
  if (closure.lastVersion === lastVersion)
    return changed({ ...topology, reopenedVersion: topology.version + 1 });
  return rejected(
    'isClosed',
    `a planned promotion has just closed cluster '${topology.clusterId}' again: stop it, and repeat this command`,
  );
}

/**
 * Rejects a change of settings or permissions, which the standby would lack, and a command that could give
 * keys to a shard that the promotion has not closed. Running migrations go on between the closed shards.
 */
export function checkAllowedWhileClosed(
  { closure, clusterId }: Topology,
  command: MetaCommand,
): Rejection | undefined {
  if (closure === undefined) return undefined;
  if (command.kind !== 'setSetting' && !isPermissionCommand(command) && !movesKeys(command))
    return undefined;
  return rejected(
    'isClosed',
    `cluster '${clusterId}' is closed for the promotion of ${closure.standby}, so its settings, users and shards are fixed: ` +
      'make the change in that cluster, or run quorate standby reopen',
  );
}
