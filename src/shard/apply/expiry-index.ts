/**
 * What expires when: an index inside each slot, so that it travels with the slot, and in memory the
 * earliest time of each slot, so that the leader need not look at all of them.
 *
 * Index key: [slot place, kind expiry] user key = due u64, kind u8, revision u64, key.
 */
import {
  decodeSlotKey,
  KeyKind,
  kindRange,
  slotKey,
  type Engine,
  type SlotInstance,
} from '../../../storage/index.js';
import type { Slot } from '../../slots/slot.js';
import { decodeDueKind, dueKinds, type DueRecord } from './command-codec.js';
import type { GarbageMarker } from '../values/element-codec.js';
import type { StoredValue } from './value-codec.js';
import { readU64 } from '../../bytes.js';

const headerBytes = 17;

export function encodeExpiryKey(
  prefix: Uint8Array,
  slotInstance: SlotInstance,
  due: DueRecord,
): Uint8Array {
  const name = Buffer.allocUnsafe(headerBytes + due.key.length);
  name.writeUInt32BE(Math.floor(due.dueMs / 2 ** 32), 0);
  name.writeUInt32BE(due.dueMs >>> 0, 4);
  name[8] = dueKinds[due.kind];
  name.writeUInt32BE(Math.floor(due.revision / 2 ** 32), 9);
  name.writeUInt32BE(due.revision >>> 0, 13);
  name.set(due.key, headerBytes);
  return slotKey(prefix, slotInstance, KeyKind.expiry, name);
}

function decodeExpiryKey(key: Uint8Array): DueRecord {
  const { slot, userKey } = decodeSlotKey(key);
  const name = Buffer.from(userKey.buffer, userKey.byteOffset, userKey.length);
  return {
    slot,
    dueMs: name.readUInt32BE(0) * 2 ** 32 + name.readUInt32BE(4),
    kind: decodeDueKind(name[8] ?? 0),
    revision: readU64(name, 9),
    key: name.subarray(headerBytes),
  };
}

/** The place of a value in the expiry index; undefined: it never expires. */
export function buildKeyExpiry(
  key: Uint8Array,
  { expiresAtMs, revision }: StoredValue,
): Omit<DueRecord, 'slot'> | undefined {
  return expiresAtMs === 0 ? undefined : { dueMs: expiresAtMs, kind: 'key', revision, key };
}

export function buildSessionExpiry(
  clientId: Uint8Array,
  lastNotAfterMs: number,
): Omit<DueRecord, 'slot'> {
  return { dueMs: lastNotAfterMs + 1, kind: 'session', revision: 0, key: clientId };
}

export function buildGarbageExpiry(
  collectionId: Uint8Array,
  { dueMs }: GarbageMarker,
): Omit<DueRecord, 'slot'> {
  return { dueMs, kind: 'garbage', revision: 0, key: collectionId };
}

/**
 * The first entries of a slot's index, in order of time. A caller that knows of none before `fromMs` says so: the engine
 * would step over every entry that was deleted since its last compaction.
 */
export async function readFirstDue(
  engine: Engine,
  prefix: Uint8Array,
  slotInstance: SlotInstance,
  count: number,
  fromMs = 0,
): Promise<readonly DueRecord[]> {
  const from = Buffer.alloc(8);
  from.writeBigUInt64BE(BigInt(fromMs));
  const iterator = engine.iterate({
    start: kindRange(prefix, slotInstance, KeyKind.expiry, from).start,
    end: kindRange(prefix, slotInstance, KeyKind.expiry).end,
    pageBytesMax: 1024 * 1024,
    pageLengthMax: count,
    keysOnly: true,
  });
  try {
    return (await iterator.next()).map(({ key }) => decodeExpiryKey(key));
  } finally {
    await iterator.close();
  }
}

/**
 * For each slot a time before which nothing in it expires: never too late, perhaps too early. So
 * code that looks at the index itself takes the time out *before* its view is opened and notes what it
 * found: what is written meanwhile notes itself when it is in the engine, and is not overwritten.
 */
export class DueTimes {
  private readonly times = new Map<Slot, number>();
  /** Told of each time that is earlier than what was known of its slot. */
  onEarlierTime: (dueMs: number) => void = () => undefined;

  lowerTo(slot: Slot, dueMs: number): void {
    const known = this.times.get(slot);
    if (known !== undefined && dueMs >= known) return;
    this.times.set(slot, dueMs);
    this.onEarlierTime(dueMs);
  }

  mergeFrom(other: DueTimes): void {
    for (const [slot, dueMs] of other.times) this.lowerTo(slot, dueMs);
  }

  /** Forgets the time of a slot, and returns it. */
  remove(slot: Slot): number {
    const dueMs = this.times.get(slot) ?? 0;
    this.times.delete(slot);
    return dueMs;
  }

  /** Slots in which something may be due. */
  *listSlotsDueBy(logTimeMs: number): Generator<Slot> {
    for (const [slot, dueMs] of this.times) if (dueMs <= logTimeMs) yield slot;
  }

  /** Before it nothing is due; Infinity: nothing ever is. */
  get earliestMs(): number {
    let earliest = Number.POSITIVE_INFINITY;
    for (const dueMs of this.times.values()) if (dueMs < earliest) earliest = dueMs;
    return earliest;
  }

  clear(): void {
    this.times.clear();
  }
}
