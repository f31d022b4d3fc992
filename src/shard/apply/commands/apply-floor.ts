/**
 * Raises the change numbers of a shard to a floor (revision-floor.ts), after a forced recovery has lost writes.
 * The shard keeps the floor, so that a slot which cannot follow at once does so later.
 *
 * Invariant: only a round that was prepared before the floor gives a revision below it. For example, a locked
 * slot keeps its number until that round has finished, and then rises in the same log entry.
 */
import { KeyKind } from '../../../../storage/index.js';
import { pinSlotMax, type Slot } from '../../../slots/slot.js';
import { iterateSlots } from '../../../slots/slot-spans.js';
import { raiseChangeNumber } from '../../../slots/revision-floor.js';
import { isServing, SlotOwnership } from '../../migration/slot-state.js';
import { collectionIdBytes } from '../../values/element-codec.js';
import type { WorkingState } from '../state/working-state.js';

const allSlots = [{ first: 0, last: pinSlotMax }];
/** No collection has this id, because no change has the number 0. */
const unusedCollectionId = new Uint8Array(collectionIdBytes);

export function applyFloor(state: WorkingState, floor: number): void {
  // A summary with a floor implies the records of these levels.
  state.hasLevel4Records = true;
  state.hasLevel5Records = true;
  let highest = state.revisionFloor;
  for (const slot of iterateSlots(allSlots)) {
    const { change, migration } = state.slot(slot);
    highest = Math.max(highest, change, migration?.through ?? 0);
  }
  state.revisionFloor = raiseChangeNumber(highest, floor);
  raiseAllToFloor(state);
}

export function raiseAllToFloor(state: WorkingState): void {
  raiseToFloor(state, iterateSlots(allSlots));
}

/** Raises those of the slots that can follow now. Call it whenever slots are unlocked, or begin to serve. */
export function raiseToFloor(state: WorkingState, slots: Iterable<Slot>): void {
  if (state.revisionFloor === 0) return;
  for (const slot of slots) {
    if (state.slot(slot).change >= state.revisionFloor) continue;
    undoFreeze(state, slot);
    // A prepared round has already assigned the next revisions of its slots.
    if (!isServing(state.slot(slot)) || state.locks.has(slot)) continue;
    state.getMutableSlotState(slot).change = state.revisionFloor;
    // The target of a migration learns of a change number only from a record, here the removal of an absent one.
    state.recordInChangeIndex(slot, KeyKind.garbage, unusedCollectionId);
  }
}

/** Thaws a slot, so that no handover gives its old change number to the target. The migration freezes it again. */
function undoFreeze(state: WorkingState, slot: Slot): void {
  const { ownership, migration, expiring } = state.slot(slot);
  if (migration === undefined) return;
  const { freezeIndex, ...thawed } = migration;
  if (ownership !== SlotOwnership.frozen && freezeIndex === undefined) return;
  const edited = state.getMutableSlotState(slot);
  edited.ownership = SlotOwnership.exporting;
  edited.migration = thawed;
  if (expiring) state.dueTimes.lowerTo(slot, 0);
}
