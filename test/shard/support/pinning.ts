/** Helpers that pin and unpin keys in a single-replica shard. */
import type { PinRule } from '../../../src/slots/pins.js';
import { slotOf } from '../../../src/slots/slot.js';
import { encodePinCommand } from '../../../src/shard/apply/codecs/command-codec.js';
import { readPinTransferPart } from '../../../src/shard/export/pin-records.js';
import type { PinStep } from '../../../src/shard/migration/pin-step.js';
import { SlotOwnership, type SlotState } from '../../../src/shard/migration/slot-state.js';
import { bytes } from './command-texts.js';
import type { Replica } from './replica.js';

/** Builds the step that moves the next chunk of keys, starting where the previous chunk ended. */
export async function carryOf(
  pin: PinRule,
  { machine, engine, prefix }: Replica,
  { ownership, migration, instance }: SlotState,
  lengthMax: number,
): Promise<PinStep> {
  const home = slotOf(pin.key);
  const isBack = ownership === SlotOwnership.draining;
  const slot = isBack ? pin.slot : home;
  const source = { engine, prefix, slot, instance: machine.slotState(slot).instance };
  const room = { bytesMax: 400, lengthMax };
  const part = await readPinTransferPart(source, pin, migration?.cursor ?? bytes(''), room);
  return { kind: 'carry', pin: pin.slot, hashSlot: home, isUnpinning: isBack, instance, ...part };
}

export async function sayOfPin(replica: Replica, step: PinStep): Promise<void> {
  await replica.apply([encodePinCommand(step, 1000)]);
}

async function carryAll(replica: Replica, pin: PinRule): Promise<void> {
  const state = (): SlotState => replica.machine.slotState(pin.slot);
  while (state().migration?.copied === false)
    await sayOfPin(replica, await carryOf(pin, replica, state(), 10));
}

/** Pins keys. `id` identifies the slot instance that holds the pin's data. */
export async function pinAt(replica: Replica, pin: PinRule, id: number): Promise<void> {
  const { slot, key, isPrefix } = pin;
  await sayOfPin(replica, { kind: 'pin', pin: slot, id, key, isPrefix });
  await carryAll(replica, pin);
  await sayOfPin(replica, { kind: 'pinned', pin: slot, id });
}

export async function unpinAt(replica: Replica, pin: PinRule): Promise<void> {
  const ends = { pin: pin.slot, hashSlot: slotOf(pin.key) };
  await sayOfPin(replica, { kind: 'unpin', ...ends });
  await carryAll(replica, pin);
  await sayOfPin(replica, { kind: 'unpinned', ...ends });
}
