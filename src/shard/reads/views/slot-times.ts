/** Determines the log time with which a view compares the expiry times of a slot's keys. */
import type { Slot } from '../../../slots/slot.js';
import type { ShardMachine } from '../../apply/shard-machine.js';
import { SlotOwnership } from '../../migration/slot-state.js';

export function getSlotTime(machine: ShardMachine, slot: Slot): number {
  const { ownership, migration } = machine.live.slotState(slot);
  // A slot that a migration has frozen uses the time of the freeze, because the target shard
  // continues from that time.
  const frozenAtMs = ownership === SlotOwnership.frozen ? migration?.logTimeMs : undefined;
  // A locked slot uses the time at which its transaction was prepared, because that transaction may
  // still remove a TTL.
  return frozenAtMs ?? machine.locks.get(slot)?.preparedAtMs ?? machine.logTimeMs;
}

/** Records the time of every slot as it is now, and returns a function that looks it up later. */
export function captureSlotTimes(machine: ShardMachine): (slot: Slot) => number {
  const { logTimeMs, slotsInMigration, locks } = machine;
  const exceptions = [...slotsInMigration, ...[...locks.rounds()].flatMap(({ slots }) => slots)];
  const times = new Map(exceptions.map((slot) => [slot, getSlotTime(machine, slot)]));
  return (slot) => times.get(slot) ?? logTimeMs;
}
