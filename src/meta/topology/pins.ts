/**
 * The life cycle of a pin record in the topology. A pin is a dedicated slot for one key or prefix.
 * The record holds the operator's intent and the progress that shards have reported; the shard's
 * Raft log decides which keys belong to the pin (docs/internals/slot-migration.md, "Pins").
 *
 *   pinning -> pinned      the keys have moved from their hash slot to the pin, within one shard
 *   pinned -> unpinning    the pin migrates to the shard of its hash slot, and its keys return to that slot
 *
 * A hash slot cannot migrate while one of its pins is `pinning` or `unpinning`.
 */
import { pinsOverlap, type PinRule } from '../../slots/pins.js';
import { intersectRanges, type SlotSpan } from '../../slots/slot-spans.js';
import { slotOf, type Slot } from '../../slots/slot.js';
import type { SlotRange } from '../../slots/slot-map.js';
import type { PinRecord, Topology } from './topology.js';

/**
 * The maximum number of pins. Each pin adds a comparison to routing, and a few bytes to every write
 * to its hash slot.
 */
export const pinsMax = 1000;
export const pinsPerSlotMax = 16;

export function decodePinKey({ key }: Pick<PinRecord, 'key'>): Uint8Array {
  return Buffer.from(key, 'base64');
}

export function toPinRule(pin: Pick<PinRecord, 'slot' | 'key' | 'isPrefix'>): PinRule {
  return { slot: pin.slot, key: decodePinKey(pin), isPrefix: pin.isPrefix };
}

export function hashSlotOfPin(pin: Pick<PinRecord, 'key'>): Slot {
  return slotOf(decodePinKey(pin));
}

/** Returns the ranges of the slot map, followed by a one-slot range for each pin. */
export function rangesWithPins({ slots, pins }: Topology): readonly SlotRange[] {
  if (pins.length === 0) return slots;
  return [
    ...slots,
    ...pins.map(({ slot, shard, epoch }) => ({ first: slot, last: slot, shard, epoch })),
  ];
}

/**
 * Returns the id of the shard that owns a hash slot or pin, or undefined if the pin does not exist.
 */
export function findSlotOwner(topology: Topology, slot: Slot): number | undefined {
  return intersectRanges(rangesWithPins(topology), [{ first: slot, last: slot }])[0]?.shard;
}

export function isPinInTransition({ state }: PinRecord): boolean {
  return state !== 'pinned';
}

/**
 * Finds a pin whose keys are currently moving out of, or back into, one of the given hash slots.
 */
export function findPinInTransition(
  { pins }: Topology,
  slots: readonly SlotSpan[],
): PinRecord | undefined {
  return pins.find((pin) => {
    const hashSlot = hashSlotOfPin(pin);
    return (
      isPinInTransition(pin) &&
      slots.some(({ first, last }) => hashSlot >= first && hashSlot <= last)
    );
  });
}

export function findPinByKey(
  { pins }: Topology,
  { key, isPrefix }: Pick<PinRecord, 'key' | 'isPrefix'>,
): PinRecord | undefined {
  return pins.find((pin) => pin.key === key && pin.isPrefix === isPrefix);
}

export function findOverlappingPin(
  { pins }: Topology,
  pin: Pick<PinRecord, 'slot' | 'key' | 'isPrefix'>,
): PinRecord | undefined {
  const rule = toPinRule(pin);
  return pins.find((each) => pinsOverlap(toPinRule(each), rule));
}

export function withPin(topology: Topology, pin: PinRecord): Topology {
  const pins = topology.pins.map((each) => (each.slot === pin.slot ? pin : each));
  return { ...topology, pins };
}

/** Describes a pin for messages, for example "key 'user:1'" or "prefix '{a}'". */
export function describePin({ key, isPrefix }: Pick<PinRecord, 'key' | 'isPrefix'>): string {
  const text = Buffer.from(key, 'base64').subarray(0, 64).toString('utf8');
  return `${isPrefix ? 'prefix' : 'key'} '${text}'`;
}
