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
import { decodeDueKind, dueKinds, type Due } from './command-codec.js';
import type { Garbage } from '../values/element-codec.js';
import type { StoredValue } from './value-codec.js';
import { readU64 } from '../../bytes.js';

const headBytes = 17;

export function expiryKey(prefix: Uint8Array, place: SlotInstance, due: Due): Uint8Array {
  const name = Buffer.allocUnsafe(headBytes + due.key.length);
  name.writeUInt32BE(Math.floor(due.dueMs / 2 ** 32), 0);
  name.writeUInt32BE(due.dueMs >>> 0, 4);
  name[8] = dueKinds[due.kind];
  name.writeUInt32BE(Math.floor(due.revision / 2 ** 32), 9);
  name.writeUInt32BE(due.revision >>> 0, 13);
  name.set(due.key, headBytes);
  return slotKey(prefix, place, KeyKind.expiry, name);
}

function decodeExpiryKey(key: Uint8Array): Due {
  const { slot, userKey } = decodeSlotKey(key);
  const name = Buffer.from(userKey.buffer, userKey.byteOffset, userKey.length);
  return {
    slot,
    dueMs: name.readUInt32BE(0) * 2 ** 32 + name.readUInt32BE(4),
    kind: decodeDueKind(name[8] ?? 0),
    revision: readU64(name, 9),
    key: name.subarray(headBytes),
  };
}

/** The place of a value in the expiry index; undefined: it never expires. */
export function keyDue(
  key: Uint8Array,
  { expiresAtMs, revision }: StoredValue,
): Omit<Due, 'slot'> | undefined {
  return expiresAtMs === 0 ? undefined : { dueMs: expiresAtMs, kind: 'key', revision, key };
}

export function sessionDue(clientId: Uint8Array, lastNotAfterMs: number): Omit<Due, 'slot'> {
  return { dueMs: lastNotAfterMs + 1, kind: 'session', revision: 0, key: clientId };
}

export function garbageDue(birth: Uint8Array, { dueMs }: Garbage): Omit<Due, 'slot'> {
  return { dueMs, kind: 'garbage', revision: 0, key: birth };
}

/**
 * The first entries of a slot's index, in order of time. A caller that knows of none before `fromMs` says so: the engine
 * would step over every entry that was deleted since its last compaction.
 */
export async function firstDue(
  engine: Engine,
  prefix: Uint8Array,
  place: SlotInstance,
  count: number,
  fromMs = 0,
): Promise<readonly Due[]> {
  const from = Buffer.alloc(8);
  from.writeBigUInt64BE(BigInt(fromMs));
  const view = engine.iterate({
    start: kindRange(prefix, place, KeyKind.expiry, from).start,
    end: kindRange(prefix, place, KeyKind.expiry).end,
    pageBytesMax: 1024 * 1024,
    pageLengthMax: count,
    keysOnly: true,
  });
  try {
    return (await view.next()).map(({ key }) => decodeExpiryKey(key));
  } finally {
    await view.close();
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
  onNoted: (dueMs: number) => void = () => undefined;

  note(slot: Slot, dueMs: number): void {
    const known = this.times.get(slot);
    if (known !== undefined && dueMs >= known) return;
    this.times.set(slot, dueMs);
    this.onNoted(dueMs);
  }

  noteAll(other: DueTimes): void {
    for (const [slot, dueMs] of other.times) this.note(slot, dueMs);
  }

  /** Forgets the time of a slot, and returns it. */
  take(slot: Slot): number {
    const dueMs = this.times.get(slot) ?? 0;
    this.times.delete(slot);
    return dueMs;
  }

  /** Slots in which something may be due. */
  *dueBy(logTimeMs: number): Generator<Slot> {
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
