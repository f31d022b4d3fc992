/**
 * Pins as the metadata group records them: what operators want, and what the shards have reported. The
 * shards' logs decide which keys belong to a pin (docs/architecture.md, "Slot migration").
 *
 *   pinning -> pinned      the keys have moved from their hash slot to the pin, within one shard
 *   pinned -> unpinning    the pin migrates to the shard of its hash slot, and its keys return to that slot
 *
 * While a pin is in `pinning` or `unpinning`, its hash slot cannot migrate.
 */
import { pinsOverlap, type PinRule } from '../slots/pins.js';
import { intersectRanges, type SlotSpan } from '../slots/slot-spans.js';
import { slotOf, type Slot } from '../slots/slot.js';
import type { SlotRange } from '../slots/slot-map.js';
import type { PinRecord, Topology } from './topology.js';

/** Limit of pins. Each costs every router a comparison, and every write to its hash slot some bytes. */
export const pinsMax = 1000;
export const pinsPerSlotMax = 16;
/** Limit of a pinned key or prefix: the default limit of keys. */
export const pinKeyBytesMax = 4096;

export function decodePinKey({ key }: Pick<PinRecord, 'key'>): Uint8Array {
  return Buffer.from(key, 'base64');
}

export function toPinRule(pin: Pick<PinRecord, 'slot' | 'key' | 'isPrefix'>): PinRule {
  return { slot: pin.slot, key: decodePinKey(pin), isPrefix: pin.isPrefix };
}

export function hashSlotOfPin(pin: Pick<PinRecord, 'key'>): Slot {
  return slotOf(decodePinKey(pin));
}

/** Returns the slot map with a range of one slot for each pin at its end. */
export function rangesWithPins({ slots, pins }: Topology): readonly SlotRange[] {
  if (pins.length === 0) return slots;
  return [
    ...slots,
    ...pins.map(({ slot, shard, epoch }) => ({ first: slot, last: slot, shard, epoch })),
  ];
}

/** Finds the shard of a slot or pin; undefined: there is no such pin. */
export function findSlotOwner(topology: Topology, slot: Slot): number | undefined {
  return intersectRanges(rangesWithPins(topology), [{ first: slot, last: slot }])[0]?.shard;
}

export function isPinInTransition({ state }: PinRecord): boolean {
  return state !== 'pinned';
}

/** Finds a pin whose keys are moving out of one of these slots, or back into it. */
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

/** Names a pin in messages: "key 'user:1'", "prefix '{a}'". */
export function describePin({ key, isPrefix }: Pick<PinRecord, 'key' | 'isPrefix'>): string {
  const text = Buffer.from(key, 'base64').subarray(0, 64).toString('utf8');
  return `${isPrefix ? 'prefix' : 'key'} '${text}'`;
}
