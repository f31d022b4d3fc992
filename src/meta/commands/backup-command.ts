/** Applies the reports of `quorate backup run` to the topology. */
import { isDeepStrictEqual } from 'node:util';
import type { Topology } from '../topology/topology.js';
import { changed, unchanged, type CommandEffect } from './effect.js';
import type { CommandOf } from './schema.js';

/**
 * Stores a report in the topology, or ends the schedule if its interval is 0. Only a new backup
 * restarts the wait for the next one. Otherwise a process that keeps restarting without ever
 * completing a backup would go unnoticed (D360).
 */
export function applyRecordBackup(
  topology: Topology,
  command: CommandOf<'recordBackup'>,
): CommandEffect {
  const { backups: before, ...unscheduled } = topology;
  const { intervalMs, failure } = command;
  if (intervalMs === 0) return before === undefined ? unchanged() : changed(unscheduled);
  const isKnown = before !== undefined && (command.name === '' || command.name === before.name);
  const { name, takenMs, sinceMs } = isKnown ? before : { ...command, sinceMs: command.nowMs };
  const backups = { name, takenMs, intervalMs, failure, sinceMs };
  return isDeepStrictEqual(backups, before) ? unchanged() : changed({ ...topology, backups });
}
