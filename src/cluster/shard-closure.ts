/**
 * Keeps the topology and the shards of a primary in agreement on its closure.
 *
 * Invariant: a shard reopens only for a reopening that the metadata group has stored. For example, a forced
 * recovery of that group may lose the closure. The shards then stay closed, and their leaders report it again.
 */
import type { CommandOf } from '../meta/commands/schema.js';
import { lacksClosure } from '../meta/topology/closure.js';
import type { Topology } from '../meta/topology/topology.js';
import type { ShardClosure } from '../shard/apply/command.js';

/** Returns what the shards must log according to this topology. */
export function toShardClosure({ version, closure, reopenedVersion = 0 }: Topology): ShardClosure {
  if (closure === undefined) return { mapVersion: reopenedVersion, isClosed: false };
  return { mapVersion: version, isClosed: true, standby: closure.standby };
}

/** Returns the command that gives a shard's closure back to the topology, or undefined unless that has lost it. */
export function findLostClosure(
  topology: Topology,
  logged: ShardClosure,
): Omit<CommandOf<'closeCluster'>, 'nowMs'> | undefined {
  // An earlier topology has not heard of the closure yet.
  if (!logged.isClosed || topology.version < logged.mapVersion) return undefined;
  if (!lacksClosure(topology, logged)) return undefined;
  return { kind: 'closeCluster', standby: logged.standby, loggedVersion: logged.mapVersion };
}
