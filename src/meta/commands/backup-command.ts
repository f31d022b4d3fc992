/** Applies the reports of `quorate backup run` to the topology. */
import { isDeepStrictEqual } from 'node:util';
import type { BackupSchedule } from '../topology/backup-schedule.js';
import type { Topology } from '../topology/topology.js';
import { changed, unchanged, type CommandEffect } from './effect.js';
import type { CommandOf } from './schema.js';

/**
 * Stores a report in the topology, or ends the schedule if its interval is 0. Only a new backup
 * restarts the wait for the next one. Otherwise a process that keeps restarting without ever
 * completing a backup would go unnoticed.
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
  const backups = { name, takenMs, intervalMs, failure, sinceMs, ...recordPoint(command, before) };
  return isDeepStrictEqual(backups, before) ? unchanged() : changed({ ...topology, backups });
}

/**
 * Returns the schedule's fields for restore points. Only a newer point restarts the wait for the
 * next one. A report names an older point if the later ones are damaged, and the start of
 * the wait then moves back by the time between the two points.
 */
function recordPoint(
  command: CommandOf<'recordBackup'>,
  before: Partial<BackupSchedule> = {},
): Partial<BackupSchedule> {
  const { pointIntervalMs, pointNumber = 0, pointTakenMs = 0, pointFailure = '', nowMs } = command;
  if (pointIntervalMs === undefined) return {};
  const known = {
    pointIntervalMs,
    pointFailure,
    pointNumber: before.pointNumber ?? 0,
    pointTakenMs: before.pointTakenMs ?? 0,
    pointSinceMs: before.pointSinceMs ?? nowMs,
  };
  if (pointNumber === 0) return known;
  // Both comparisons are needed: numbers restart in a new location, and a clock can be set back.
  const olderByMs = known.pointTakenMs - pointTakenMs;
  const isNewer = pointNumber > known.pointNumber || olderByMs < 0;
  const pointSinceMs = isNewer ? nowMs : Math.max(0, known.pointSinceMs - olderByMs);
  return { ...known, pointNumber, pointTakenMs, pointSinceMs };
}
