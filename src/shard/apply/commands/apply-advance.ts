/**
 * Applies `quorate recover advance`. A forced recovery can lose writes, whose revisions would then
 * be issued again. Raising each slot's change number far beyond them keeps fencing tokens rising.
 */
import { iterateSlots, slotsToSpans, type SlotSpan } from '../../../slots/slot-spans.js';
import { SlotOwnership } from '../../migration/slot-state.js';
import { hasPinInTransfer } from './apply-pin.js';
import type { WorkingState } from '../state/working-state.js';

/** More changes than one slot can have lost in a forced recovery, or made since a backup. */
export const changeNumberGap = 1e9;

/**
 * Advances the given hash slots and pins, and returns those that it has advanced. It leaves out a
 * moving slot, because a migration's target expects a record for every change number (rule D160). It
 * also leaves out a locked slot, because a prepared round has already assigned its next revisions (T2).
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
