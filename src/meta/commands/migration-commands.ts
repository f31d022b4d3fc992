/**
 * Applies the migration commands that operators and source shards send. topology/migrations.ts
 * describes the states.
 */
import type { CommandOf, Rejection } from './schema.js';
import {
  changed,
  isRejection,
  requireShard,
  rejected,
  unchanged,
  type CommandEffect,
} from './effect.js';
import {
  markCancelled,
  markEnded,
  reassignSlots,
  isEnded,
  listOpenMigrations,
  reasonLengthMax,
  countRemainingSlots,
  withMigration,
} from '../topology/migrations.js';
import { findRunningMergeOrSplit } from './operations.js';
import {
  hashSlotOfPin,
  isPinInTransition,
  describePin,
  findSlotOwner,
  findPinInTransition,
  rangesWithPins,
} from '../topology/pins.js';
import {
  countSlots,
  mergeSpans,
  intersectRanges,
  validateSpans,
  iterateSlots,
  formatSpans,
  type SlotSpan,
} from '../../slots/slot-spans.js';
import type { MigrationRecord, PinRecord, ShardRecord, Topology } from '../topology/topology.js';

/** The maximum number of migrations that have not yet ended. */
export const openMigrationsMax = 1000;
/**
 * The lowest rate limit for a migration; below it, even a modest slot would take days. A limit of 0
 * selects the cluster setting.
 */
const bytesPerSecondMin = 1024;
const bytesPerSecondMax = 10_000_000_000;

export interface SlotMove {
  readonly slots: readonly SlotSpan[];
  readonly source: number;
  readonly target: number;
}

export function applyStartMigrations(
  topology: Topology,
  { moves, nowMs }: CommandOf<'startMigrations'>,
): CommandEffect {
  if (moves.length === 0)
    return rejected('badMove', 'no moves are given: name slots, their shard and a target shard');
  const started = startMigrations(topology, moves, nowMs);
  return isRejection(started) ? started : changed(started.topology, { migrations: started.ids });
}

/**
 * Creates one migration per move. If any move is invalid, returns its rejection and creates none.
 */
export function startMigrations(
  topology: Topology,
  moves: readonly SlotMove[],
  nowMs: number,
): { readonly topology: Topology; readonly ids: readonly number[] } | Rejection {
  const open = listOpenMigrations(topology);
  if (open.length + moves.length > openMigrationsMax)
    return rejected(
      'tooManyMigrations',
      `${open.length} migrations are open, and ${moves.length} more would exceed the limit of ` +
        `${openMigrationsMax}: wait until some have ended`,
    );
  const created: MigrationRecord[] = [];
  for (const move of moves) {
    const id = topology.next.migration + created.length;
    const migration = createMigration(topology, { move, id, nowMs }, [...open, ...created]);
    if (isRejection(migration)) return migration;
    created.push(migration);
  }
  return {
    topology: {
      ...topology,
      migrations: [...topology.migrations, ...created],
      next: { ...topology.next, migration: topology.next.migration + created.length },
    },
    ids: created.map(({ id }) => id),
  };
}

function createMigration(
  topology: Topology,
  { move, id, nowMs }: { readonly move: SlotMove; readonly id: number; readonly nowMs: number },
  open: readonly MigrationRecord[],
): MigrationRecord | Rejection {
  const problem = validateSpans(move.slots);
  if (problem !== undefined) return rejected('badSlots', problem);
  const source = requireShard(topology, move.source);
  if (isRejection(source)) return source;
  const target = requireShard(topology, move.target);
  if (isRejection(target)) return target;
  if (source.id === target.id)
    return rejected('badMove', `shard ${source.id} is both source and target: name another target`);
  const slots = mergeSpans(move.slots);
  const taken =
    checkSlotsNotMigrating(slots, open) ??
    checkSlotsOwned(topology, slots, source) ??
    checkTargetNotMerging(topology, target) ??
    checkNoPinInTransition(topology, slots, target);
  if (taken !== undefined) return taken;
  return {
    id,
    source: source.id,
    target: target.id,
    slots,
    state: 'queued',
    hasRun: false,
    bytesPerSecond: 0,
    reason: '',
    moved: 0,
    keys: 0,
    bytes: 0,
    freezeMsMax: 0,
    sinceMs: nowMs,
    endedMs: 0,
  };
}

function checkSlotsNotMigrating(
  slots: readonly SlotSpan[],
  open: readonly MigrationRecord[],
): Rejection | undefined {
  for (const { id, source, target, slots: migratingSlots } of open) {
    const [both] = intersectRanges(migratingSlots, slots);
    if (both === undefined) continue;
    return rejected(
      'slotMigrating',
      `migration ${id} already moves slot ${both.first} from shard ${source} to shard ${target}: ` +
        'wait until it ends, or cancel it',
    );
  }
  return undefined;
}

function checkSlotsOwned(
  topology: Topology,
  slots: readonly SlotSpan[],
  { id }: ShardRecord,
): Rejection | undefined {
  const parts = intersectRanges(rangesWithPins(topology), slots);
  const other = parts.find(({ shard }) => shard !== id);
  if (other === undefined) return checkPinsExist(slots, parts);
  return rejected(
    'notOwner',
    `slot ${other.first} belongs to shard ${other.shard}, not to shard ${id}: name its owner as ` +
      'the source',
  );
}

function checkPinsExist(
  slots: readonly SlotSpan[],
  found: readonly SlotSpan[],
): Rejection | undefined {
  if (countSlots(found) === countSlots(slots)) return undefined;
  const known = new Set(iterateSlots(found));
  const missing = [...iterateSlots(slots)].find((slot) => !known.has(slot));
  return rejected(
    'badSlots',
    `there is no pin ${missing}: slots are 0 to 16383, and quorate slot map lists the pins above them`,
  );
}

/**
 * Builds the rejection for a command that must wait until a pin or unpin has finished moving keys.
 */
export function rejectPinInTransition(pin: PinRecord): Rejection {
  const isUnpinning = pin.state === 'unpinning';
  return rejected(
    'slotMigrating',
    `pin ${pin.slot} (${describePin(pin)}) of slot ${hashSlotOfPin(pin)} is being ` +
      (isUnpinning
        ? 'unpinned: wait until that ends, or repeat quorate slot unpin if it makes no progress'
        : 'pinned: wait until that ends'),
  );
}

/**
 * Rejects a migration that would separate a pin (a dedicated slot for one key or prefix) from its
 * hash slot while keys are moving between the two.
 */
function checkNoPinInTransition(
  topology: Topology,
  slots: readonly SlotSpan[],
  { id }: ShardRecord,
): Rejection | undefined {
  const pinOfSlot = findPinInTransition(topology, slots);
  if (pinOfSlot !== undefined) return rejectPinInTransition(pinOfSlot);
  const movedPin = topology.pins.find(
    (pin) =>
      isPinInTransition(pin) &&
      slots.some(({ first, last }) => pin.slot >= first && pin.slot <= last),
  );
  // A pin that is being unpinned may migrate only to the shard that owns its hash slot.
  const targetsHashSlotOwner =
    movedPin?.state === 'unpinning' && findSlotOwner(topology, hashSlotOfPin(movedPin)) === id;
  return movedPin === undefined || targetsHashSlotOwner
    ? undefined
    : rejectPinInTransition(movedPin);
}

/** Rejects a target shard that is being merged away, because the slots would have to move again. */
export function checkTargetNotMerging(
  topology: Topology,
  { id }: ShardRecord,
): Rejection | undefined {
  const merge = findRunningMergeOrSplit(topology, id);
  if (merge?.kind !== 'mergeShard') return undefined;
  return rejected(
    'operationRunning',
    `shard ${id} is being merged and will be removed (operation ${merge.id}): name another target`,
  );
}

export function applySetMigration(
  topology: Topology,
  command: CommandOf<'setMigration'>,
): CommandEffect {
  const { id, action, reason, nowMs } = command;
  const migration = requireMigration(topology, id);
  if (isRejection(migration)) return migration;
  const { state } = migration;
  if (action === 'cancel' && state === 'cancelled') return unchanged();
  if (isEnded(migration)) return rejectEndedMigration(migration);
  if (action === 'cancel')
    return updateMigrationIfChanged(topology, migration, markCancelled(migration, reason, nowMs));
  if (state === 'cancelling' || state === 'failing')
    return rejected(
      'migrationEnded',
      `migration ${id} is ${state} and cannot be paused or resumed: wait until it has ended, then ` +
        'start a new one',
    );
  const isPaused = state === 'paused';
  if (isPaused === (action === 'pause')) return unchanged();
  const text = reason.slice(0, reasonLengthMax);
  return changed(
    withMigration(
      topology,
      isPaused
        ? { ...migration, state: 'queued', reason: '' }
        : { ...migration, state: 'paused', reason: text },
    ),
  );
}

export function applyThrottleMigration(
  topology: Topology,
  { id, bytesPerSecond }: CommandOf<'throttleMigration'>,
): CommandEffect {
  const migration = requireMigration(topology, id);
  if (isRejection(migration)) return migration;
  if (isEnded(migration)) return rejectEndedMigration(migration);
  const isValid =
    Number.isInteger(bytesPerSecond) &&
    (bytesPerSecond === 0 ||
      (bytesPerSecond >= bytesPerSecondMin && bytesPerSecond <= bytesPerSecondMax));
  if (!isValid)
    return rejected(
      'badThrottle',
      `bytes per second must be an integer from ${bytesPerSecondMin} to ${bytesPerSecondMax}, or 0 to use the ` +
        `setting migrationBytesPerSecond, got ${bytesPerSecond}: to stop the migration, pause it`,
    );
  return updateMigrationIfChanged(topology, migration, { ...migration, bytesPerSecond });
}

/**
 * Records slots that the source shard has handed over. While the migration is open, the report is
 * accepted even if an operator has paused or cancelled it, because the handover has already
 * happened. A repeated report is a no-op. If the report overlaps an earlier one, the remaining
 * slots move, but keys and bytes are not counted again.
 *
 * After the migration has ended, the report is rejected: a slot may have returned to the source,
 * and a stale report would reassign it. The source therefore ends a migration only after all
 * its handovers are recorded.
 */
export function applyMoveSlots(topology: Topology, command: CommandOf<'moveSlots'>): CommandEffect {
  const { id, nowMs } = command;
  const migration = requireMigration(topology, id);
  if (isRejection(migration)) return migration;
  const slots = validateSpans(command.slots) === undefined ? mergeSpans(command.slots) : [];
  if (slots.length === 0 || countSlots(intersectRanges(migration.slots, slots)) < countSlots(slots))
    return rejected(
      'badSlots',
      `migration ${id} does not move all of the slots ${formatSpans(command.slots)}, only ` +
        formatSpans(migration.slots.slice(0, 8)),
    );
  if (!migration.hasRun)
    return rejected('migrationNotBegun', `migration ${id} has not begun: nothing can have moved`);
  const { topology: after, moved } = reassignSlots(topology, migration, slots);
  if (moved === 0) return unchanged();
  if (isEnded(migration)) return rejectEndedMigration(migration);
  const isFirstReport = moved === countSlots(slots);
  const counted: MigrationRecord = {
    ...migration,
    moved: migration.moved + moved,
    keys: migration.keys + (isFirstReport ? command.keys : 0),
    bytes: migration.bytes + (isFirstReport ? command.bytes : 0),
    freezeMsMax: Math.max(migration.freezeMsMax, command.freezeMs),
  };
  const isDone = countRemainingSlots(after, migration) === 0;
  return changed(withMigration(after, isDone ? markEnded(counted, 'done', nowMs) : counted));
}

export function applyFailMigration(
  topology: Topology,
  { id, reason }: CommandOf<'failMigration'>,
): CommandEffect {
  const migration = requireMigration(topology, id);
  if (isRejection(migration)) return migration;
  if (isEnded(migration) || migration.state === 'cancelling' || migration.state === 'failing')
    return unchanged();
  if (!migration.hasRun)
    return rejected('migrationNotBegun', `migration ${id} has not begun: cancel it instead`);
  const failing = {
    ...migration,
    state: 'failing',
    reason: reason.slice(0, reasonLengthMax),
  } as const;
  return changed(withMigration(topology, failing));
}

export function applyEndMigration(
  topology: Topology,
  { id, nowMs }: CommandOf<'endMigration'>,
): CommandEffect {
  const migration = requireMigration(topology, id);
  if (isRejection(migration)) return migration;
  const { state } = migration;
  if (state !== 'cancelling' && state !== 'failing') return unchanged();
  const finished = markEnded(migration, state === 'cancelling' ? 'cancelled' : 'failed', nowMs);
  return changed(withMigration(topology, finished));
}

function updateMigrationIfChanged(
  topology: Topology,
  before: MigrationRecord,
  after: MigrationRecord,
): CommandEffect {
  const isSame = before === after || JSON.stringify(before) === JSON.stringify(after);
  return isSame ? unchanged() : changed(withMigration(topology, after));
}

function requireMigration({ migrations }: Topology, id: number): MigrationRecord | Rejection {
  return (
    migrations.find((each) => each.id === id) ??
    rejected(
      'unknownMigration',
      `there is no migration ${id}: the cluster keeps only open ones and the last 100 that ended`,
    )
  );
}

function rejectEndedMigration({ id, state, source, target, reason }: MigrationRecord): Rejection {
  const why = reason === '' ? '' : ` (${reason})`;
  return rejected(
    'migrationEnded',
    state === 'done'
      ? `migration ${id} is done: all its slots belong to shard ${target}; start one in the other ` +
          'direction to take them back'
      : `migration ${id} has ${state === 'failed' ? 'failed' : 'been cancelled'}${why}: start a new ` +
          `one for the slots that shard ${source} still has`,
  );
}
