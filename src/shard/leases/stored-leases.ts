/** Reads the leases of a slot from the engine, outside `apply`. The expiry index lists them. */
import { KeyKind, slotKey } from '../../../storage/index.js';
import type { Pause } from '../../observe/time-slice.js';
import { pinCoversKey, type PinKeys } from '../../slots/pins.js';
import { slotOf, type Slot } from '../../slots/slot.js';
import { decodeExpiryKey, getLeaseIndexRange } from '../apply/expiry-index.js';
import {
  decodeBucket,
  decodeLease,
  encodeBucketKey,
  isAttached,
  listUsedBuckets,
  type Lease,
} from '../apply/leases/lease-codec.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import { decodeValue, type StoredValue } from '../apply/value-codec.js';
import { iterateRanges } from '../slot-export.js';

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

/**
 * Checks a pin against the leases of its hash slot, before any key has moved. Returns a message if
 * it would put an attached key into another slot than its lease (rule D159).
 */
export async function checkPinKeepsLeases(
  machine: ShardMachine,
  rule: PinKeys,
  pause: Pause,
): Promise<string | undefined> {
  const slot = slotOf(rule.key);
  const slotInstance = { slot, instance: machine.live.slotState(slot).instance };
  for await (const { key: leaseKey, lease } of readLeases(machine, slot, pause)) {
    const buckets = await machine.engine.getMany(
      listUsedBuckets(lease).map((bucket) =>
        slotKey(machine.prefix, slotInstance, KeyKind.element, encodeBucketKey(lease, bucket)),
      ),
    );
    for (const member of buckets.flatMap(decodeBucket)) {
      const { key } = member;
      if (pinCoversKey(rule, key) === pinCoversKey(rule, leaseKey)) continue;
      await pause();
      if (isAttached(member, await readValue(machine, slot, key)))
        return `the pin would separate the key ${quote(key)} from its lease ${quote(leaseKey)}: pin a prefix of both, or revoke the lease`;
    }
  }
  return undefined;
}

function quote(key: Uint8Array): string {
  return JSON.stringify(Buffer.from(key.subarray(0, 64)).toString());
}

async function readValue(
  machine: ShardMachine,
  slot: Slot,
  key: Uint8Array,
): Promise<StoredValue | undefined> {
  const [stored] = await machine.engine.getMany([machine.valueKey(slot, key)]);
  return stored && decodeValue(stored);
}
