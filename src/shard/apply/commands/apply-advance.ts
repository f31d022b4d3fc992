/**
 * Raises change numbers by a constant gap, beyond the revisions of the writes that a forced recovery has
 * lost. From cluster level 9, apply-floor.ts does that.
 */
import { iterateSlots, slotsToSpans, type SlotSpan } from '../../../slots/slot-spans.js';
import { changeNumberGap } from '../../../slots/revision-floor.js';
import { SlotOwnership } from '../../migration/slot-state.js';
import { hasPinInTransfer } from './apply-pin.js';
import type { WorkingState } from '../state/working-state.js';

/**
 * Advances the given hash slots and pins, and returns those that it has advanced. It leaves out a
 * moving slot, because a migration's target expects a record for every change number. It
 * also leaves out a locked slot, because a prepared round has already assigned its next revisions.
 */
export function applyAdvance(state: WorkingState, spans: readonly SlotSpan[]): readonly SlotSpan[] {
  const advanced = [...iterateSlots(spans)].filter((slot) => {
    if (state.locks.has(slot)) return false;
    const slotState = state.slot(slot);
    return slotState.ownership === SlotOwnership.owned && !hasPinInTransfer(state, slotState);
  });
  for (const slot of advanced) state.getMutableSlotState(slot).change += changeNumberGap;
  return slotsToSpans(advanced);
}
