/**
 * The steps of a migration, applied (design: the owner gives a slot away, no shard takes one; rules D25, D30, D32). A
 * step that comes in another state, or of another migration, is no error: it changes nothing.
 */
import { isPin } from '../../slots/pins.js';
import type { Slot } from '../../slots/slot.js';
import { hasPinInTransfer } from './apply-pin.js';
import type {
  ChunkPart,
  MigrationStep,
  MigrationRecord,
  SlotStepArgs,
} from '../migration/migration-step.js';
import {
  SlotOwnership,
  type MutableSlotState,
  type SlotMigration,
} from '../migration/slot-state.js';
import { readChangeNumber, readExpiryEntry, needsLevel4 } from './record-change.js';
import type { WorkingState } from './working-state.js';

/** One slot of one step: what it is, and the part of its state that says so. */
interface StepTarget {
  readonly state: WorkingState;
  readonly slot: Slot;
  readonly id: number;
  readonly peer: number;
}

/** Slots whose copy differs from the original (only of a handover). */
export function applyMigrationStep(state: WorkingState, step: MigrationStep): readonly Slot[] {
  const { id, peer } = step;
  if (step.kind === 'chunk') {
    for (const part of step.parts) importPart({ state, slot: part.slot, id, peer }, part);
    return [];
  }
  const apply = stepHandlers[step.kind];
  return step.slots
    .filter((args) => apply({ state, slot: args.slot, id, peer }, args) === 'differs')
    .map(({ slot }) => slot);
}

type StepHandler = (target: StepTarget, args: SlotStepArgs) => 'differs' | undefined;

const stepHandlers: Readonly<Record<Exclude<MigrationStep['kind'], 'chunk'>, StepHandler>> = {
  exportBegin,
  freeze,
  thaw,
  handover,
  endExport,
  collect,
  importBegin,
  seal,
  activate,
  endImport,
};

/** The slot, if it is in one of these states and in this very migration. */
function editIfInMigration(
  { state, slot, id }: StepTarget,
  ...ownerships: readonly SlotOwnership[]
): { readonly slot: MutableSlotState; readonly migration: SlotMigration } | undefined {
  const { ownership, migration } = state.slot(slot);
  if (!ownerships.includes(ownership) || migration?.id !== id) return undefined;
  return { slot: state.edit(slot), migration };
}

/** Not in any migration, and none as late as this one has ended here. */
function editIfNotStarted(
  { state, slot, id }: StepTarget,
  ownership: SlotOwnership,
): MutableSlotState | undefined {
  const now = state.slot(slot);
  return now.ownership === ownership && now.lastEndedMigration < id ? state.edit(slot) : undefined;
}

// ---- at the source

function exportBegin(target: StepTarget): undefined {
  // From here on its pins stay as they are: the target is told them once.
  if (hasPinInTransfer(target.state, target.state.slot(target.slot))) return;
  const slot = editIfNotStarted(target, SlotOwnership.owned);
  if (slot === undefined) return;
  slot.ownership = SlotOwnership.exporting;
  slot.migration = createMigrationState(target, slot.change);
}

function freeze(target: StepTarget): undefined {
  const found = editIfInMigration(target, SlotOwnership.exporting);
  if (found === undefined) return;
  const { slot, migration } = found;
  slot.ownership = SlotOwnership.frozen;
  slot.migration = { ...migration, logTimeMs: target.state.logTimeMs };
}

function thaw(target: StepTarget): undefined {
  const found = editIfInMigration(target, SlotOwnership.frozen);
  if (found === undefined) return;
  found.slot.ownership = SlotOwnership.exporting;
  recheckExpiry(target, found.slot);
}

/** The one decision of a migration: from here on only the target can serve. */
function handover(target: StepTarget, args: SlotStepArgs): 'differs' | undefined {
  const found = editIfInMigration(target, SlotOwnership.frozen);
  // A report of another freeze says nothing of this one, also when nothing has changed between the two:
  // what has expired meanwhile would be seen again. Nor does one from before the target was ready.
  const { logTimeMs } = found?.migration ?? {};
  if (found?.slot.change !== args.change || logTimeMs !== args.logTimeMs) return undefined;
  const { slot, migration } = found;
  slot.lastEndedMigration = target.id;
  if (slot.keys !== args.keys || slot.checksum !== args.checksum) {
    target.state.dropChangeIndex(target.slot, migration);
    resumeOwnership(target, slot);
    return 'differs';
  }
  // Its data and change index go when the target serves: requests wait now.
  slot.ownership = SlotOwnership.handedOver;
  slot.epoch++;
  return undefined;
}

/** Also before the export has begun: then it never does. */
function endExport(target: StepTarget): undefined {
  const found = editIfInMigration(target, SlotOwnership.exporting, SlotOwnership.frozen);
  if (found === undefined) {
    endUnstartedMigration(target);
    return;
  }
  target.state.dropChangeIndex(target.slot, found.migration);
  found.slot.lastEndedMigration = target.id;
  resumeOwnership(target, found.slot);
}

/** Where it has gone stays written down: who asks here is sent there. */
function collect(target: StepTarget): undefined {
  const found = editIfInMigration(target, SlotOwnership.handedOver);
  if (found === undefined) return;
  found.slot.ownership = SlotOwnership.absent;
  if (!isPin(target.slot)) found.slot.pins = [];
  target.state.dropData(target.slot);
}

function resumeOwnership(target: StepTarget, slot: MutableSlotState): void {
  slot.ownership = SlotOwnership.owned;
  slot.migration = undefined;
  recheckExpiry(target, slot);
}

// ---- at the target

function importBegin(
  target: StepTarget,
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
}

function importPart(target: StepTarget, { progress, records }: ChunkPart): void {
  const found = editIfInMigration(target, SlotOwnership.importing, SlotOwnership.ready);
  if (found === undefined) return;
  const { slot, migration } = found;
  if (progress.kind === 'scan') {
    if (migration.copied || Buffer.compare(migration.cursor, progress.after) !== 0) return;
    slot.migration = { ...migration, cursor: progress.next, copied: progress.end };
  } else {
    // Contiguous, and news: nothing behind a handover is, so a slot that is ready for it stays so.
    const { after, through } = progress;
    if (after > migration.through || through <= migration.through) return;
    slot.migration = { ...migration, through };
    slot.ownership = SlotOwnership.importing;
  }
  for (const record of records) importRecord(target, record);
}

/** The newer one counts, by change number, whichever comes first (R70, R78). */
function importRecord(
  { state, slot }: StepTarget,
  { kind, key, change, stored }: MigrationRecord,
): void {
  const old = state.get(slot, kind, key);
  const known = old === undefined ? 0 : readChangeNumber(kind, old);
  if (stored === undefined) {
    if (change > state.readTombstone(slot, kind, key))
      state.writeTombstone(slot, kind, key, change);
    if (old === undefined || known > change) return;
    unscheduleExpiry({ state, slot }, kind, key, old);
    state.remove(slot, kind, key);
    return;
  }
  if (change <= known || change <= state.readTombstone(slot, kind, key)) return;
  if (old !== undefined) unscheduleExpiry({ state, slot }, kind, key, old);
  state.put(slot, kind, key, stored);
  if (needsLevel4(kind, stored)) state.hasLevel4Records = true;
  const due = readExpiryEntry(kind, key, stored);
  if (due !== undefined) state.scheduleExpiry(slot, due);
}

function unscheduleExpiry(
  { state, slot }: Pick<StepTarget, 'state' | 'slot'>,
  kind: MigrationRecord['kind'],
  key: Uint8Array,
  stored: Uint8Array,
): void {
  const due = readExpiryEntry(kind, key, stored);
  if (due !== undefined) state.unscheduleExpiry(slot, due);
}

/** Again when the source has frozen once more; the seal of an earlier freeze comes too late. */
function seal(target: StepTarget, { change, logTimeMs }: SlotStepArgs): undefined {
  const found = editIfInMigration(target, SlotOwnership.importing, SlotOwnership.ready);
  if (found?.migration.copied !== true || found.migration.through !== change) return;
  const { slot, migration } = found;
  if (logTimeMs < migration.logTimeMs) return;
  slot.ownership = SlotOwnership.ready;
  slot.change = change;
  slot.migration = { ...migration, logTimeMs };
}

function activate(target: StepTarget, { epoch, change }: SlotStepArgs): undefined {
  const found = editIfInMigration(target, SlotOwnership.ready);
  if (found?.slot.change !== change) return;
  const { slot, migration } = found;
  // What the source hid by its log time must stay hidden here.
  target.state.logTimeMs = Math.max(target.state.logTimeMs, migration.logTimeMs);
  if (migration.hasTombstones) target.state.dropTombstones(target.slot);
  slot.ownership = SlotOwnership.owned;
  slot.epoch = epoch;
  slot.lastEndedMigration = target.id;
  slot.migration = undefined;
  recheckExpiry(target, slot);
}

/** Also before the import has begun: then it never does. */
function endImport(target: StepTarget): undefined {
  const found = editIfInMigration(target, SlotOwnership.importing, SlotOwnership.ready);
  if (found === undefined) {
    endUnstartedMigration(target);
    return;
  }
  const { slot } = found;
  slot.ownership = SlotOwnership.absent;
  slot.lastEndedMigration = target.id;
  target.state.dropData(target.slot);
  slot.migration = undefined;
  slot.pins = [];
}

// ---- at both ends

/** A slot that is in no migration, nor was in a later one. */
function endUnstartedMigration(target: StepTarget): void {
  const slot =
    editIfNotStarted(target, SlotOwnership.owned) ?? editIfNotStarted(target, SlotOwnership.absent);
  if (slot !== undefined) slot.lastEndedMigration = target.id;
}

function createMigrationState({ id, peer }: StepTarget, change: number): SlotMigration {
  return {
    id,
    peer,
    from: change,
    logTimeMs: 0,
    copied: false,
    through: change,
    hasTombstones: false,
    cursor: new Uint8Array(),
  };
}

/** It serves again, or from now on: what has become due meanwhile is looked for. */
function recheckExpiry({ state, slot }: StepTarget, { expiring }: MutableSlotState): void {
  if (expiring) state.dueTimes.lowerTo(slot, 0);
}
