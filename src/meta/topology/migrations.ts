/**
 * The life cycle of a migration record in the topology. A record holds the operator's intent and
 * the progress that the source shard has reported.
 *
 *   queued -> running -> done            all slots belong to the target
 *   running <-> paused                   a resumed migration is queued again
 *   running, paused -> cancelling -> cancelled
 *   running, paused -> failing -> failed
 *
 * In `cancelling` and `failing`, source and target delete unfinished copies. A migration that never
 * ran has no copies, so it is cancelled immediately. Slots that were handed over stay at the
 * target, however the migration ends.
 */
import { overlayRanges, type SlotRange } from '../../slots/slot-map.js';
import { getSetting } from './settings.js';
import { rangesWithPins } from './pins.js';
import { slotCount } from '../../slots/slot.js';
import { countSlots, intersectRanges, type SlotSpan } from '../../slots/slot-spans.js';
import type { MigrationRecord, MigrationState, PinRecord, Topology } from './topology.js';

/**
 * The number of ended migrations kept in the topology. Those that a running merge or split refers
 * to are kept in addition.
 */
const endedMigrationsMax = 100;
/**
 * The maximum number of active migrations per target shard. Two allow one migration to copy while
 * another finishes.
 */
const migrationsPerTargetMax = 2;
export const reasonLengthMax = 512;

export function isEnded({ state }: Pick<MigrationRecord, 'state'>): boolean {
  return state === 'done' || state === 'cancelled' || state === 'failed';
}

/** Returns true if the source shard is copying for the migration or cleaning up after it. */
function isActive({ state }: MigrationRecord): boolean {
  return state === 'running' || state === 'cancelling' || state === 'failing';
}

export function listOpenMigrations({ migrations }: Topology): readonly MigrationRecord[] {
  return migrations.filter((each) => !isEnded(each));
}

/** Counts the slots of a migration that the source shard still owns. */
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

/**
 * Returns the migration in its cancelling or cancelled state. A migration that is already
 * cancelling or failing is returned unchanged.
 */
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

/**
 * Reassigns the given slots from the source to the target in the slot map, and returns how many
 * moved. Slots that the source does not own are skipped.
 */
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
 * Starts queued migrations in id order. At most `migrationsMax` are active at a time, with one per
 * source shard and two per target shard. Migrations that are cleaning up count as active, because
 * they still use resources.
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

/**
 * Drops the oldest ended migrations beyond the history limit, except those that a running operation
 * refers to.
 */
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
