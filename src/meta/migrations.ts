/**
 * Migrations as the metadata group records them: what operators want, and what the source shards have
 * reported. This file changes the records; migration-commands.ts applies the commands.
 *
 *   queued -> running -> done            all slots belong to the target
 *   running <-> paused                   a resumed migration is queued again
 *   running, paused -> cancelling -> cancelled
 *   running, paused -> failing -> failed
 *
 * In `cancelling` and `failing`, source and target delete unfinished copies. A migration that never ran has
 * none, so it ends as soon as it is cancelled. Slots that were handed over stay at the target, however the
 * migration ends.
 */
import { overlayRanges, type SlotRange } from '../slots/slot-map.js';
import { getSetting } from './settings.js';
import { rangesWithPins } from './pins.js';
import { slotCount } from '../slots/slot.js';
import { countSlots, intersectRanges, type SlotSpan } from '../slots/slot-spans.js';
import type { MigrationRecord, MigrationState, PinRecord, Topology } from './topology.js';

/** Number of ended migrations that stay visible, besides those that a running operation waits for. */
const endedMigrationsMax = 100;
/** Limit of active migrations to one target, so that one can copy while another one ends. */
const migrationsPerTargetMax = 2;
export const reasonLengthMax = 512;

export function isEnded({ state }: Pick<MigrationRecord, 'state'>): boolean {
  return state === 'done' || state === 'cancelled' || state === 'failed';
}

/** Tells whether the source works on the migration or on its cleanup. */
function isActive({ state }: MigrationRecord): boolean {
  return state === 'running' || state === 'cancelling' || state === 'failing';
}

export function openMigrations({ migrations }: Topology): readonly MigrationRecord[] {
  return migrations.filter((each) => !isEnded(each));
}

/** Counts the slots of a migration that its source still has. */
export function countRemainingSlots(
  topology: Topology,
  { slots, source }: MigrationRecord,
): number {
  const parts = intersectRanges(rangesWithPins(topology), slots);
  return countSlots(parts.filter(({ shard }) => shard === source));
}

export function withMigration(topology: Topology, migration: MigrationRecord): Topology {
  const migrations = topology.migrations.map((each) =>
    each.id === migration.id ? migration : each,
  );
  return { ...topology, migrations: pruneEndedMigrations(topology, migrations) };
}

export function markEnded(
  migration: MigrationRecord,
  state: Extract<MigrationState, 'done' | 'cancelled' | 'failed'>,
  nowMs: number,
): MigrationRecord {
  return { ...migration, state, endedMs: nowMs };
}

/** Cancels an open migration; one that is already ending continues to its end. */
export function markCancelled(
  migration: MigrationRecord,
  reason: string,
  nowMs: number,
): MigrationRecord {
  if (migration.state === 'cancelling' || migration.state === 'failing') return migration;
  const withReason = { ...migration, reason: reason.slice(0, reasonLengthMax) };
  return migration.hasRun
    ? { ...withReason, state: 'cancelling' }
    : markEnded(withReason, 'cancelled', nowMs);
}

/** Gives those of the slots to the target that the source owns, and returns how many these were. */
export function reassignSlots(
  topology: Topology,
  { source, target }: MigrationRecord,
  slots: readonly SlotSpan[],
): { readonly topology: Topology; readonly moved: number } {
  const parts = intersectRanges(rangesWithPins(topology), slots).filter(
    ({ shard }) => shard === source,
  );
  if (parts.length === 0) return { topology, moved: 0 };
  const reassigned = parts.map((part) => ({ ...part, shard: target, epoch: part.epoch + 1 }));
  const hashSlotRanges = reassigned.filter(({ first }) => first < slotCount);
  return {
    topology: {
      ...topology,
      slots:
        hashSlotRanges.length === 0
          ? topology.slots
          : overlayRanges(topology.slots, hashSlotRanges),
      pins:
        hashSlotRanges.length === reassigned.length
          ? topology.pins
          : reassignPins(topology.pins, reassigned),
    },
    moved: countSlots(parts),
  };
}

function reassignPins(
  pins: readonly PinRecord[],
  reassigned: readonly SlotRange[],
): readonly PinRecord[] {
  return pins.map((pin) => {
    const owner = reassigned.find(({ first }) => first === pin.slot);
    return owner === undefined ? pin : { ...pin, shard: owner.shard, epoch: owner.epoch };
  });
}

/**
 * Starts queued migrations in the order of their ids: at most `migrationsMax` at a time, one from each
 * source and two to each target. Migrations that are being cleaned up count too, since they still need
 * resources.
 */
export function startQueuedMigrations(topology: Topology): Topology {
  const queued = topology.migrations.filter(({ state }) => state === 'queued');
  if (queued.length === 0) return topology;
  const max = getSetting(topology.settings, 'migrationsMax');
  const active = topology.migrations.filter(isActive);
  const sources = new Set(active.map(({ source }) => source));
  const targets = new Map<number, number>();
  for (const { target } of active) targets.set(target, (targets.get(target) ?? 0) + 1);
  const chosen = new Set<MigrationRecord>();
  for (const each of queued) {
    if (active.length + chosen.size >= max) break;
    const inbound = targets.get(each.target) ?? 0;
    if (sources.has(each.source) || inbound >= migrationsPerTargetMax) continue;
    sources.add(each.source);
    targets.set(each.target, inbound + 1);
    chosen.add(each);
  }
  if (chosen.size === 0) return topology;
  const migrations = topology.migrations.map((each): MigrationRecord =>
    chosen.has(each) ? { ...each, state: 'running', hasRun: true } : each,
  );
  return { ...topology, migrations };
}

/** Removes the migrations that ended first, except those that a running operation waits for. */
function pruneEndedMigrations(
  { operations }: Topology,
  migrations: readonly MigrationRecord[],
): readonly MigrationRecord[] {
  const endedMigrations = migrations.filter(isEnded);
  if (endedMigrations.length <= endedMigrationsMax) return migrations;
  const awaited = new Set(
    operations.flatMap((each) => (each.state === 'running' ? (each.migrations ?? []) : [])),
  );
  const oldest = endedMigrations
    .toSorted((a, b) => a.endedMs - b.endedMs || a.id - b.id)
    .slice(0, endedMigrations.length - endedMigrationsMax)
    .filter(({ id }) => !awaited.has(id));
  const gone = new Set(oldest);
  return migrations.filter((each) => !gone.has(each));
}
