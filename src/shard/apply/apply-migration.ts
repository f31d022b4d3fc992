/**
 * The steps of a migration, applied (design: the owner gives a slot away, no shard takes one; rules D25, D30, D32). A
 * step that comes in another state, or of another migration, is no error: it changes nothing.
 */
import { isPin } from '../../slots/pins.js';
import type { Slot } from '../../slots/slot.js';
import { hasPinBetween } from './apply-pin.js';
import type {
  ChunkPart,
  MigrationStep,
  MovedRecord,
  SlotTerms,
} from '../migration/migration-step.js';
import { SlotOwnership, type EditedSlot, type SlotMigration } from '../migration/slot-state.js';
import { changeOf, dueOf, isNewRecord } from './record-change.js';
import type { WorkingState } from './working-state.js';

/** One slot of one step: what it is, and the part of its state that says so. */
interface StepTarget {
  readonly state: WorkingState;
  readonly slot: Slot;
  readonly id: number;
  readonly peer: number;
}

/** Slots whose copy differs from the original (only of a handover). */
export function applyStep(state: WorkingState, step: MigrationStep): readonly Slot[] {
  const { id, peer } = step;
  if (step.kind === 'chunk') {
    for (const part of step.parts) takePart({ state, slot: part.slot, id, peer }, part);
    return [];
  }
  const apply = appliers[step.kind];
  return step.slots
    .filter((terms) => apply({ state, slot: terms.slot, id, peer }, terms) === 'differs')
    .map(({ slot }) => slot);
}

type Apply = (on: StepTarget, terms: SlotTerms) => 'differs' | undefined;

const appliers: Readonly<Record<Exclude<MigrationStep['kind'], 'chunk'>, Apply>> = {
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
function stateIn(
  { state, slot, id }: StepTarget,
  ...ownerships: readonly SlotOwnership[]
): { readonly slot: EditedSlot; readonly migration: SlotMigration } | undefined {
  const { ownership, migration } = state.slot(slot);
  if (!ownerships.includes(ownership) || migration?.id !== id) return undefined;
  return { slot: state.edit(slot), migration };
}

/** Not in any migration, and none as late as this one has ended here. */
function stateBefore(
  { state, slot, id }: StepTarget,
  ownership: SlotOwnership,
): EditedSlot | undefined {
  const now = state.slot(slot);
  return now.ownership === ownership && now.ended < id ? state.edit(slot) : undefined;
}

// ---- at the source

function exportBegin(on: StepTarget): undefined {
  // From here on its pins stay as they are: the target is told them once.
  if (hasPinBetween(on.state, on.state.slot(on.slot))) return;
  const slot = stateBefore(on, SlotOwnership.owned);
  if (slot === undefined) return;
  slot.ownership = SlotOwnership.exporting;
  slot.migration = migrationAt(on, slot.change);
}

function freeze(on: StepTarget): undefined {
  const found = stateIn(on, SlotOwnership.exporting);
  if (found === undefined) return;
  const { slot, migration } = found;
  slot.ownership = SlotOwnership.frozen;
  slot.migration = { ...migration, logTimeMs: on.state.logTimeMs };
}

function thaw(on: StepTarget): undefined {
  const found = stateIn(on, SlotOwnership.frozen);
  if (found === undefined) return;
  found.slot.ownership = SlotOwnership.exporting;
  lookAtExpiry(on, found.slot);
}

/** The one decision of a migration: from here on only the target can serve. */
function handover(on: StepTarget, terms: SlotTerms): 'differs' | undefined {
  const found = stateIn(on, SlotOwnership.frozen);
  // A report of another freeze says nothing of this one, also when nothing has changed between the two:
  // what has expired meanwhile would be seen again. Nor does one from before the target was ready.
  const { logTimeMs } = found?.migration ?? {};
  if (found?.slot.change !== terms.change || logTimeMs !== terms.logTimeMs) return undefined;
  const { slot, migration } = found;
  slot.ended = on.id;
  if (slot.keys !== terms.keys || slot.sum !== terms.sum) {
    on.state.forgetChanges(on.slot, migration);
    stayHere(on, slot);
    return 'differs';
  }
  // Its data and change index go when the target serves: requests wait now.
  slot.ownership = SlotOwnership.handedOver;
  slot.epoch++;
  return undefined;
}

/** Also before the export has begun: then it never does. */
function endExport(on: StepTarget): undefined {
  const found = stateIn(on, SlotOwnership.exporting, SlotOwnership.frozen);
  if (found === undefined) {
    endUnbegun(on);
    return;
  }
  on.state.forgetChanges(on.slot, found.migration);
  found.slot.ended = on.id;
  stayHere(on, found.slot);
}

/** Where it has gone stays written down: who asks here is sent there. */
function collect(on: StepTarget): undefined {
  const found = stateIn(on, SlotOwnership.handedOver);
  if (found === undefined) return;
  found.slot.ownership = SlotOwnership.absent;
  if (!isPin(on.slot)) found.slot.pins = [];
  on.state.forgetData(on.slot);
}

function stayHere(on: StepTarget, slot: EditedSlot): void {
  slot.ownership = SlotOwnership.owned;
  slot.migration = undefined;
  lookAtExpiry(on, slot);
}

// ---- at the target

function importBegin(on: StepTarget, { change, pins = [], lastPin = 0 }: SlotTerms): undefined {
  const slot = stateBefore(on, SlotOwnership.absent);
  if (slot === undefined) return;
  slot.ownership = SlotOwnership.importing;
  slot.instance = on.id;
  slot.change = 0;
  slot.pins = pins;
  slot.lastPin = lastPin;
  slot.migration = migrationAt(on, change);
}

function takePart(on: StepTarget, { progress, records }: ChunkPart): void {
  const found = stateIn(on, SlotOwnership.importing, SlotOwnership.ready);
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
  for (const record of records) takeRecord(on, record);
}

/** The newer one counts, by change number, whichever comes first (R70, R78). */
function takeRecord({ state, slot }: StepTarget, { kind, key, change, stored }: MovedRecord): void {
  const old = state.get(slot, kind, key);
  const known = old === undefined ? 0 : changeOf(kind, old);
  if (stored === undefined) {
    if (change > state.tombstone(slot, kind, key)) state.bury(slot, kind, key, change);
    if (old === undefined || known > change) return;
    forgetDue({ state, slot }, kind, key, old);
    state.remove(slot, kind, key);
    return;
  }
  if (change <= known || change <= state.tombstone(slot, kind, key)) return;
  if (old !== undefined) forgetDue({ state, slot }, kind, key, old);
  state.put(slot, kind, key, stored);
  if (isNewRecord(kind, stored)) state.isNew = true;
  const due = dueOf(kind, key, stored);
  if (due !== undefined) state.schedule(slot, due);
}

function forgetDue(
  { state, slot }: Pick<StepTarget, 'state' | 'slot'>,
  kind: MovedRecord['kind'],
  key: Uint8Array,
  stored: Uint8Array,
): void {
  const due = dueOf(kind, key, stored);
  if (due !== undefined) state.unschedule(slot, due);
}

/** Again when the source has frozen once more; the seal of an earlier freeze comes too late. */
function seal(on: StepTarget, { change, logTimeMs }: SlotTerms): undefined {
  const found = stateIn(on, SlotOwnership.importing, SlotOwnership.ready);
  if (found?.migration.copied !== true || found.migration.through !== change) return;
  const { slot, migration } = found;
  if (logTimeMs < migration.logTimeMs) return;
  slot.ownership = SlotOwnership.ready;
  slot.change = change;
  slot.migration = { ...migration, logTimeMs };
}

function activate(on: StepTarget, { epoch, change }: SlotTerms): undefined {
  const found = stateIn(on, SlotOwnership.ready);
  if (found?.slot.change !== change) return;
  const { slot, migration } = found;
  // What the source hid by its log time must stay hidden here.
  on.state.logTimeMs = Math.max(on.state.logTimeMs, migration.logTimeMs);
  if (migration.buried) on.state.forgetTombstones(on.slot);
  slot.ownership = SlotOwnership.owned;
  slot.epoch = epoch;
  slot.ended = on.id;
  slot.migration = undefined;
  lookAtExpiry(on, slot);
}

/** Also before the import has begun: then it never does. */
function endImport(on: StepTarget): undefined {
  const found = stateIn(on, SlotOwnership.importing, SlotOwnership.ready);
  if (found === undefined) {
    endUnbegun(on);
    return;
  }
  const { slot } = found;
  slot.ownership = SlotOwnership.absent;
  slot.ended = on.id;
  on.state.forgetData(on.slot);
  slot.migration = undefined;
  slot.pins = [];
}

// ---- at both ends

/** A slot that is in no migration, nor was in a later one. */
function endUnbegun(on: StepTarget): void {
  const slot = stateBefore(on, SlotOwnership.owned) ?? stateBefore(on, SlotOwnership.absent);
  if (slot !== undefined) slot.ended = on.id;
}

function migrationAt({ id, peer }: StepTarget, change: number): SlotMigration {
  return {
    id,
    peer,
    from: change,
    logTimeMs: 0,
    copied: false,
    through: change,
    buried: false,
    cursor: new Uint8Array(),
  };
}

/** It serves again, or from now on: what has become due meanwhile is looked for. */
function lookAtExpiry({ state, slot }: StepTarget, { expiring }: EditedSlot): void {
  if (expiring) state.due.note(slot, 0);
}
