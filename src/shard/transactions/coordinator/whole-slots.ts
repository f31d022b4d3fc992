/**
 * Takes whole slots into a round, by reading one key of each hash slot and of each of its pins.
 *
 * Invariant: the result has every slot that stores keys of these hash slots. A node may not know the
 * newest pin, but each hash slot reports it. A pin that is created or removed later raises the change
 * number of its hash slot, which fails the round's validation.
 */
import { findUnpinnedKey, type KnownPins } from '../../../slots/covering-keys.js';
import { Pins } from '../../../slots/pins.js';
import { slotCount, slotOf, type Slot } from '../../../slots/slot.js';
import { keyMovedError } from '../../base/shard-errors.js';
import { readLastPin } from '../../executor/slot-history.js';
import type { LoadedKey, SlotSnapshot } from '../job.js';
import { keysPerCallMax, type RoundCalls } from './round-calls.js';

export interface WholeSlotsOptions {
  readonly pins: KnownPins;
  readonly calls: RoundCalls;
  /** Reserves the slots of up to `keysPerCallMax` keys, and returns one result for each key. */
  readonly reserve: (keys: readonly Uint8Array[]) => Promise<readonly LoadedKey[]>;
}

/** Reads one hash slot, or else all, with their pins. Rejects with `RoundInterrupted`. */
export async function readWholeSlots(
  only: Slot | undefined,
  { pins, calls, reserve }: WholeSlotsOptions,
): Promise<readonly SlotSnapshot[]> {
  const rules = pins.rules.filter(({ key }) => only === undefined || slotOf(key) === only);
  const index = new Pins(rules);
  const slots: SlotSnapshot[] = [];
  const [first, end] = only === undefined ? [0, slotCount] : [only, only + 1];
  for (let from = first; from < end; from += keysPerCallMax) {
    const length = Math.min(keysPerCallMax, end - from);
    const hashSlots = Array.from({ length }, (_, n) => (from + n) as Slot);
    const keys = hashSlots.map((slot) => findUnpinnedKey(slot, index.listRulesInHashSlot(slot)));
    for (const [n, { slot }] of (await reserve(keys)).entries()) {
      const hasUnknownPin =
        slot.slot !== from + n || readLastPin(slot.historyPosition) >= pins.next;
      if (hasUnknownPin) calls.fail({ kind: 'failed', error: keyMovedError() });
      slots.push(slot);
    }
  }
  for (let at = 0; at < rules.length; at += keysPerCallMax) {
    const keys = rules.slice(at, at + keysPerCallMax).map(({ key }) => key);
    for (const { slot } of await reserve(keys)) slots.push(slot);
  }
  return slots;
}
