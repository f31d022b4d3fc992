/** Reads the leases of a slot from the engine, outside `apply`. The expiry index lists them. */
import type { Pause } from '../../../runtime/time-slice.js';
import type { Slot } from '../../../slots/slot.js';
import { decodeExpiryKey, getLeaseIndexRange } from '../../apply/state/expiry-index.js';
import { decodeLease, type Lease } from '../../apply/leases/lease-codec.js';
import type { ShardMachine } from '../../apply/shard-machine.js';
import { decodeValue, type StoredValue } from '../../apply/codecs/value-codec.js';
import { iterateRanges } from '../../export/slot-export.js';

const pageLimits = { bytesMax: 256 * 1024, lengthMax: 256 };

export interface StoredLease {
  readonly key: Uint8Array;
  readonly lease: Lease;
}

/** Yields the leases of a slot. `pause` is awaited between engine reads, and may end the scan. */
export async function* readLeases(
  machine: ShardMachine,
  slot: Slot,
  pause: Pause,
): AsyncGenerator<StoredLease, void, void> {
  const { engine, prefix } = machine;
  const { instance } = machine.live.slotState(slot);
  const range = getLeaseIndexRange(prefix, { slot, instance });
  const source = { engine, prefix, slot, instance, pause };
  for await (const entry of iterateRanges(source, [range], pageLimits)) {
    const { key } = decodeExpiryKey(entry.key);
    const value = await readValue(machine, slot, key);
    if (value?.type === 'lease') yield { key, lease: decodeLease(value) };
    await pause();
  }
}

async function readValue(
  machine: ShardMachine,
  slot: Slot,
  key: Uint8Array,
): Promise<StoredValue | undefined> {
  const [stored] = await machine.engine.getMany([machine.valueKey(slot, key)]);
  return stored && decodeValue(stored);
}
