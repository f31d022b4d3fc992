/**
 * Applies the steps of a live slot migration. Only the source's `handover` step gives a slot away,
 * so at most one shard serves it at any time.
 *
 * Steps are idempotent: a step for another ownership state or migration id changes nothing. For
 * example, a `freeze` that is retried after the handover is ignored.
 *
 * From cluster level 8, a handover does not depend on a replica's records or totals, so that a
 * damaged replica agrees with the others on who owns the slot.
 */
import { groupId } from '../../../../raft/index.js';
import { isPin } from '../../../slots/pins.js';
import { slotOf, type Slot } from '../../../slots/slot.js';
import { raiseToFloor } from './apply-floor.js';
import { hasPinInTransfer } from './apply-pin.js';
import type {
  ChunkPart,
  MigrationStep,
  MigrationRecord,
  PackedPart,
  ScanProgress,
  SlotStepArgs,
  SlotStepKind,
} from '../../migration/migration-step.js';
import {
  createMigrationState,
  hasImportedChanges,
  hasSameTotals,
  SlotOwnership,
  type MutableSlotState,
  type SlotMigration,
} from '../../migration/slot-state.js';
import { readChangeNumber, readExpiryEntries, needsLevel4 } from '../codecs/record-change.js';
import type { WorkingState } from '../state/working-state.js';

/** The slot that a step applies to, with the step's migration id and peer shard. */
export interface StepContext {
  readonly state: WorkingState;
  readonly slot: Slot;
  readonly id: number;
  readonly peer: number;
}

export function applyMigrationStep(state: WorkingState, step: MigrationStep): void {
  const { id, peer, kind } = step;
  if (kind === 'chunk') {
    for (const part of step.parts) importChunkPart({ state, slot: part.slot, id, peer }, part);
    return;
  }
  // `CommandApplier` imports lease checkpoints itself, because it yields between them.
  if (kind === 'checkpoints') return;
  // `ShardMachine` applies a packed chunk itself, because it must wait for a worker thread.
  if (kind === 'packedChunk') return;
  // `CommandApplier` passes the steps of a standby to apply-standby.ts.
  if (kind === 'replay' || kind === 'reimport') return;
  if (kind === 'promote' || kind === 'unconditionalPromote' || kind === 'promoteAtFloor') return;
  for (const args of step.slots) stepHandlers[kind]({ state, slot: args.slot, id, peer }, args);
}

type StepHandler = (target: StepContext, args: SlotStepArgs) => void;
type HandledKind = Exclude<
  SlotStepKind,
  'reimport' | 'promote' | 'unconditionalPromote' | 'promoteAtFloor'
>;

const stepHandlers: Readonly<Record<HandledKind, StepHandler>> = {
  exportBegin: applyExportBegin,
  freeze: applyFreeze,
  indexedFreeze: applyIndexedFreeze,
  thaw: applyThaw,
  handover: applyHandover,
  indexedHandover: applyIndexedHandover,
  endExport: applyEndExport,
  collect: dropHandedOverData,
  importBegin: applyImportBegin,
  seal: markImportComplete,
  activate: activateImportedSlot,
  endImport: applyEndImport,
};

/** Opens the slot for editing if it has one of `ownerships` and belongs to the step's migration. */
function editIfInMigration(
  { state, slot, id }: StepContext,
  ...ownerships: readonly SlotOwnership[]
): { readonly slot: MutableSlotState; readonly migration: SlotMigration } | undefined {
  const { ownership, migration } = state.slot(slot);
  if (!ownerships.includes(ownership) || migration?.id !== id) return undefined;
  return { slot: state.getMutableSlotState(slot), migration };
}

/**
 * Opens the slot for editing if it has `ownership` and neither this migration nor a later one has
 * ended on it.
 */
function editIfNotStarted(
  { state, slot, id }: StepContext,
  ownership: SlotOwnership,
): MutableSlotState | undefined {
  const now = state.slot(slot);
  return now.ownership === ownership && now.lastEndedMigration < id
    ? state.getMutableSlotState(slot)
    : undefined;
}

// ---- steps on the source shard

function applyExportBegin(target: StepContext): undefined {
  // Do not export while keys move to or from a pin (a slot split off this one). The target receives
  // the list of pins only once, so that list must not change.
  if (hasPinInTransfer(target.state, target.state.slot(target.slot))) return;
  const slot = editIfNotStarted(target, SlotOwnership.owned);
  if (slot === undefined) return;
  slot.ownership = SlotOwnership.exporting;
  slot.migration = createMigrationState(target, slot.change);
}

function applyFreeze(target: StepContext): undefined {
  // A locked slot must not migrate. The steps before a freeze change no data, so they ignore locks.
  if (target.state.locks.has(target.slot)) return;
  const found = editIfInMigration(target, SlotOwnership.exporting);
  if (found === undefined) return;
  const { slot, migration } = found;
  slot.ownership = SlotOwnership.frozen;
  slot.migration = { ...migration, logTimeMs: target.state.logTimeMs };
}

/**
 * Records the index even if the slot is locked or already frozen. Locks depend on records, so a
 * damaged replica may have one that the others lack.
 */
function applyIndexedFreeze(target: StepContext): undefined {
  applyFreeze(target);
  const found = editIfInMigration(target, SlotOwnership.exporting, SlotOwnership.frozen);
  if (found === undefined) return;
  found.slot.migration = { ...found.migration, freezeIndex: target.state.entryIndex };
}

/**
 * Removes the index of the slot's last freeze, so that no handover of that freeze can follow. A
 * replica on which the freeze has met a lock has that index too, although its slot is not frozen.
 */
function removeFreezeIndex({ state, slot, id }: StepContext): void {
  const { migration } = state.slot(slot);
  if (migration?.id !== id || migration.freezeIndex === undefined) return;
  const { freezeIndex: _, ...rest } = migration;
  state.getMutableSlotState(slot).migration = rest;
}

function applyThaw(target: StepContext): undefined {
  removeFreezeIndex(target);
  const found = editIfInMigration(target, SlotOwnership.frozen);
  if (found === undefined) return;
  found.slot.ownership = SlotOwnership.exporting;
  recheckExpiry(target, found.slot);
}

/** Transfers ownership, whatever the totals of this replica are. Totals that differ are only reported. */
function applyIndexedHandover(target: StepContext, args: SlotStepArgs): undefined {
  const found = editIfInMigration(target, SlotOwnership.exporting, SlotOwnership.frozen);
  if (found === undefined || found.migration.freezeIndex !== args.freezeIndex) return;
  const { slot, migration } = found;
  const isAsExpected =
    slot.ownership === SlotOwnership.frozen &&
    slot.change === args.change &&
    hasSameTotals(slot, args);
  if (!isAsExpected) target.state.mismatchedSlots.push(target.slot);
  // This replica may lead next. Its `activate` step must then name the target's change number.
  slot.change = args.change;
  giveSlotAway(target, slot, migration);
}

/**
 * Transfers ownership below cluster level 8. A replica whose totals differ keeps the slot, because
 * an entry must have the effect that it has on the nodes of earlier releases.
 */
function applyHandover(target: StepContext, args: SlotStepArgs): undefined {
  const found = editIfInMigration(target, SlotOwnership.frozen);
  // Ignore the step unless its change number and log time match the current freeze. Even with no
  // write between two freezes, the earlier freeze's log time would make expired keys visible again
  // on the target.
  const { logTimeMs } = found?.migration ?? {};
  if (found?.slot.change !== args.change || logTimeMs !== args.logTimeMs) return undefined;
  const { slot, migration } = found;
  if (hasSameTotals(slot, args)) {
    giveSlotAway(target, slot, migration);
    return;
  }
  target.state.mismatchedSlots.push(target.slot);
  applyEndExport(target);
}

/** This is the migration's commit point: afterwards only the target can serve. */
function giveSlotAway(target: StepContext, slot: MutableSlotState, migration: SlotMigration): void {
  removeFreezeIndex(target);
  slot.lastEndedMigration = target.id;
  // Requests are waiting for this slot, so its data is deleted later, once the target serves it.
  slot.ownership = SlotOwnership.handedOver;
  slot.epoch++;
  markTransfer(target, 'handover', migration);
}

/** Aborts the export. If the export has not begun yet, this prevents it from beginning. */
function applyEndExport(target: StepContext): undefined {
  const found = editIfInMigration(target, SlotOwnership.exporting, SlotOwnership.frozen);
  if (found === undefined) {
    endUnstartedMigration(target);
    return;
  }
  target.state.dropChangeIndex(target.slot, found.migration);
  found.slot.lastEndedMigration = target.id;
  resumeOwnership(target, found.slot);
}

/** Drops the data of a handed-over slot. The state keeps the new owner, to redirect clients. */
function dropHandedOverData(target: StepContext): undefined {
  const found = editIfInMigration(target, SlotOwnership.handedOver);
  if (found === undefined) return;
  found.slot.ownership = SlotOwnership.absent;
  target.state.leaseCheckpoints.dropSlot(target.state, target.slot);
  if (!isPin(target.slot)) found.slot.pins = [];
  target.state.dropData(target.slot);
}

function resumeOwnership(target: StepContext, slot: MutableSlotState): void {
  slot.ownership = SlotOwnership.owned;
  slot.migration = undefined;
  recheckExpiry(target, slot);
}

// ---- steps on the target shard

export function applyImportBegin(
  target: StepContext,
  { change, pins = [], lastPin = 0 }: SlotStepArgs,
): undefined {
  const slot = editIfNotStarted(target, SlotOwnership.absent);
  if (slot === undefined) return;
  slot.ownership = SlotOwnership.importing;
  slot.instance = target.id;
  slot.change = 0;
  slot.pins = pins;
  slot.lastPin = lastPin;
  slot.migration = createMigrationState(target, change);
  // After a pin or unpin elsewhere, a lease can return before the slot in which it left is dropped.
  target.state.leaseCheckpoints.dropSlot(target.state, target.slot);
}

function importChunkPart(target: StepContext, { progress, records }: ChunkPart): void {
  const found = editIfInMigration(target, SlotOwnership.importing, SlotOwnership.ready);
  if (found === undefined) return;
  const { slot, migration } = found;
  if (progress.kind === 'scan') {
    if (!advanceScan(slot, migration, progress)) return;
  } else {
    // Accept a chunk only if it leaves no gap and has new changes. The source makes no changes
    // after the handover, so a delayed chunk cannot then move the slot from `ready` back to
    // `importing`.
    const { after, through } = progress;
    if (after > migration.through || through <= migration.through) return;
    slot.migration = { ...migration, through };
    slot.ownership = SlotOwnership.importing;
  }
  for (const record of records) importRecord(target, record);
}

/**
 * Moves the slot's cursor past a part of a packed chunk. Returns false if the part must be ignored.
 * Its records are written without a look at existing ones, so it must precede all changes.
 */
export function acceptPackedPart(target: StepContext, part: PackedPart): boolean {
  const found = editIfInMigration(target, SlotOwnership.importing);
  if (found === undefined || hasImportedChanges(found.migration)) return false;
  return advanceScan(found.slot, found.migration, part);
}

/** Moves the scan cursor, unless the part repeats an earlier one or has overtaken one. */
function advanceScan(
  slot: MutableSlotState,
  migration: SlotMigration,
  { after, next, end }: ScanProgress,
): boolean {
  // On a standby, a replay step of a later point or backup fences off the delayed chunks of this import.
  if (migration.replay !== undefined) return false;
  if (migration.copied || Buffer.compare(migration.cursor, after) !== 0) return false;
  // Copy the cursor, so that the state does not retain the whole log entry.
  slot.migration = { ...migration, cursor: Buffer.from(next), copied: end };
  return true;
}

/** Imports a record. The higher change number wins, whatever the order of arrival. */
function importRecord({ state, slot }: StepContext, record: MigrationRecord): void {
  const { kind, key, change, stored } = record;
  const old = state.get(slot, kind, key);
  const known = old === undefined ? 0 : readChangeNumber(kind, old);
  if (stored === undefined) {
    if (change > state.readTombstone(slot, kind, key))
      state.writeTombstone(slot, kind, key, change);
    if (old === undefined || known > change) return;
    replaceRecord(state, slot, record);
    return;
  }
  if (change <= known || change <= state.readTombstone(slot, kind, key)) return;
  replaceRecord(state, slot, record);
}

/** Writes or removes a record of an importing slot, and updates the slot's indexes. */
export function replaceRecord(
  state: WorkingState,
  slot: Slot,
  { kind, key, stored }: MigrationRecord,
): void {
  const old = state.get(slot, kind, key);
  if (old !== undefined) unscheduleExpiry({ state, slot }, kind, key, old);
  if (stored === undefined) {
    state.remove(slot, kind, key);
    return;
  }
  state.put(slot, kind, key, stored);
  if (needsLevel4(kind, stored)) state.hasLevel4Records = true;
  for (const due of readExpiryEntries(kind, key, stored)) state.scheduleExpiry(slot, due);
}

function unscheduleExpiry(
  { state, slot }: Pick<StepContext, 'state' | 'slot'>,
  kind: MigrationRecord['kind'],
  key: Uint8Array,
  stored: Uint8Array,
): void {
  for (const due of readExpiryEntries(kind, key, stored)) state.unscheduleExpiry(slot, due);
}

/**
 * Marks the target's copy as complete. The step is sent again each time the source freezes the
 * slot, and one that belongs to an earlier freeze is ignored.
 */
function markImportComplete(target: StepContext, { change, logTimeMs }: SlotStepArgs): undefined {
  const found = editIfInMigration(target, SlotOwnership.importing, SlotOwnership.ready);
  if (found?.migration.copied !== true || found.migration.through !== change) return;
  const { slot, migration } = found;
  if (logTimeMs < migration.logTimeMs) return;
  slot.ownership = SlotOwnership.ready;
  slot.change = change;
  slot.migration = { ...migration, logTimeMs };
}

export function activateImportedSlot(target: StepContext, args: SlotStepArgs): undefined {
  const found = editIfInMigration(target, SlotOwnership.ready);
  if (found?.slot.change !== args.change) return;
  const { slot, migration } = found;
  // Totals that the sender has left at 0 are not compared. A restore and a migration of 0.5.0 send
  // none, and a promotion of 0.5.0 sends only the key count.
  const hasTotals = args.keys !== 0 || args.checksum !== 0;
  if (hasTotals && !hasSameTotals(slot, { ...args, checksum: args.checksum || slot.checksum }))
    target.state.mismatchedSlots.push(target.slot);
  // Keys that had expired at the source's log time must stay expired on this shard.
  target.state.logTimeMs = Math.max(target.state.logTimeMs, migration.logTimeMs);
  if (migration.hasTombstones) target.state.dropTombstones(target.slot);
  slot.ownership = SlotOwnership.owned;
  slot.epoch = args.epoch;
  target.state.keyJournalBatch?.markReplaced(target.slot);
  markTransfer(target, 'activate', migration);
  slot.lastEndedMigration = target.id;
  slot.migration = undefined;
  raiseToFloor(target.state, [target.slot]);
  recheckExpiry(target, slot);
}

/** Aborts the import. If the import has not begun yet, this prevents it from beginning. */
function applyEndImport(target: StepContext): undefined {
  const found = editIfInMigration(target, SlotOwnership.importing, SlotOwnership.ready);
  if (found === undefined) {
    endUnstartedMigration(target);
    return;
  }
  const { slot } = found;
  slot.ownership = SlotOwnership.absent;
  slot.lastEndedMigration = target.id;
  target.state.leaseCheckpoints.dropSlot(target.state, target.slot);
  target.state.dropData(target.slot);
  slot.migration = undefined;
  slot.pins = [];
}

// ---- helpers for source and target

/** Marks the migration as ended on an idle slot, so that a late begin step is ignored. */
function endUnstartedMigration(target: StepContext): void {
  const slot =
    editIfNotStarted(target, SlotOwnership.owned) ?? editIfNotStarted(target, SlotOwnership.absent);
  if (slot !== undefined) slot.lastEndedMigration = target.id;
}

/** Tells watchers on which shard the slot's events continue, or where the earlier ones are. */
function markTransfer(
  { state, slot }: StepContext,
  kind: 'handover' | 'activate',
  { peer }: SlotMigration,
): void {
  const { epoch, pins } = state.slot(slot);
  const pin = isPin(slot) ? pins[0] : undefined;
  const hashSlot = pin === undefined ? slot : slotOf(pin.key);
  // A restore has no source shard, so its keys have no earlier events.
  if (peer === 0)
    state.events?.addMark({ kind: 'flush', hashSlots: [{ first: slot, last: slot }], database: 0 });
  else state.events?.addMark({ kind, slot, hashSlot, pin, epoch, shard: groupId(peer) });
}

/** Schedules an expiry check for a slot that starts or resumes serving: keys may be overdue. */
function recheckExpiry({ state, slot }: StepContext, { expiring }: MutableSlotState): void {
  if (expiring) state.dueTimes.lowerTo(slot, 0);
}
