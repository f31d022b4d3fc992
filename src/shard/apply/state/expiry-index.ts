/**
 * The expiry index: a secondary index of each slot's records, ordered by due time. For example, a
 * put with a 5 s TTL at log time 1000 adds an entry at 6000. The index is stored inside the slot's
 * key range. `NextExpiryTimes` keeps a lower bound per slot in memory, so the leader need not scan
 * all slots.
 *
 *   index key = slot instance, KeyKind.expiry, due u64, kind u8, revision u64, key
 */
import {
  decodeSlotKey,
  KeyKind,
  kindRange,
  slotKey,
  type Engine,
  type KeyRange,
  type SlotInstance,
} from '../../../../storage/index.js';
import { decodeDueKind, dueKinds, type DueRecord } from '../codecs/command-codec.js';
import type { GarbageMarker } from '../../values/element-codec.js';
import type { StoredValue } from '../codecs/value-codec.js';
import { asBuffer, readU64 } from '../../../runtime/bytes.js';
import { findNextExpiry, readExpirySummary } from '../../values/field-expiry/field-codec.js';

const headerBytes = 17;
/** The index is read in small pages, because a slot usually has few entries that are due. */
const pageLength = 4;
/** Leases are indexed only so that a leader finds them. Log time never reaches this due time. */
const leaseDueMs = Number.MAX_SAFE_INTEGER;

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

export function decodeExpiryKey(key: Uint8Array): DueRecord {
  const { slot, userKey } = decodeSlotKey(key);
  const name = asBuffer(userKey);
  return {
    slot,
    dueMs: name.readUInt32BE(0) * 2 ** 32 + name.readUInt32BE(4),
    kind: decodeDueKind(name[8] ?? 0),
    revision: readU64(name, 9),
    key: name.subarray(headerBytes),
  };
}

/** Lists a value's entries for the expiry index: one for the key's expiry, and one for a hash's fields. */
export function listValueExpiries(
  key: Uint8Array,
  value: StoredValue,
): readonly Omit<DueRecord, 'slot'>[] {
  const keyExpiry = buildKeyExpiry(key, value);
  const entries = keyExpiry === undefined ? [] : [keyExpiry];
  const fieldsExpiry = buildFieldsExpiry(key, value);
  if (fieldsExpiry !== undefined) entries.push(fieldsExpiry);
  return entries;
}

/** Builds the entry of a hash with expiring fields. It stays due while expired fields are stored. */
export function buildFieldsExpiry(
  key: Uint8Array,
  value: StoredValue,
): Omit<DueRecord, 'slot'> | undefined {
  const summary = readExpirySummary(value);
  if (summary === undefined) return undefined;
  const dueMs = summary.expiredCount > 0 ? summary.watermarkMs : findNextExpiry(summary);
  return { dueMs, kind: 'fields', revision: 0, key };
}

/** Builds the entry for a key's own expiry. Returns undefined if the key never expires. */
export function buildKeyExpiry(
  key: Uint8Array,
  { type, expiresAtMs, revision }: StoredValue,
): Omit<DueRecord, 'slot'> | undefined {
  if (type === 'lease') return { dueMs: leaseDueMs, kind: 'lease', revision: 0, key };
  return expiresAtMs === 0 ? undefined : { dueMs: expiresAtMs, kind: 'key', revision, key };
}

/** Returns the part of a slot's expiry index that lists its leases. */
export function getLeaseIndexRange(prefix: Uint8Array, slotInstance: SlotInstance): KeyRange {
  const start = Buffer.alloc(9, dueKinds.lease);
  start.writeBigUInt64BE(BigInt(leaseDueMs));
  return kindRange(prefix, slotInstance, KeyKind.expiry, start);
}

/** Builds the expiry index entry of a session, due just after the deadline of its last write. */
export function buildSessionExpiry(
  clientId: Uint8Array,
  lastNotAfterMs: number,
): Omit<DueRecord, 'slot'> {
  return { dueMs: lastNotAfterMs + 1, kind: 'session', revision: 0, key: clientId };
}

/** Builds the expiry index entry that triggers the removal of a deleted collection's elements. */
export function buildGarbageExpiry(
  collectionId: Uint8Array,
  { dueMs }: GarbageMarker,
): Omit<DueRecord, 'slot'> {
  return { dueMs, kind: 'garbage', revision: 0, key: collectionId };
}

/** Selects the entries that `readEarliestExpiries` returns. */
export interface ExpiryQuery {
  readonly countMax: number;
  /**
   * A time before which no entry exists. Without it, the engine must skip every entry deleted since
   * its last compaction.
   */
  readonly fromMs?: number;
  /** The result ends with the first entry for which this returns true. */
  readonly isLast?: (entry: DueRecord) => boolean;
  /** Ends the result early once it returns true, because the engine may be closing. */
  readonly isStopped?: () => boolean;
}

/** Reads the earliest entries of a slot's expiry index. */
export async function readEarliestExpiries(
  engine: Engine,
  prefix: Uint8Array,
  slotInstance: SlotInstance,
  { countMax, fromMs = 0, isLast, isStopped }: ExpiryQuery,
): Promise<readonly DueRecord[]> {
  const from = Buffer.allocUnsafe(8);
  from.writeBigUInt64BE(BigInt(fromMs));
  const iterator = engine.iterate({
    start: kindRange(prefix, slotInstance, KeyKind.expiry, from).start,
    end: kindRange(prefix, slotInstance, KeyKind.expiry).end,
    pageBytesMax: 1024 * 1024,
    pageLengthMax: Math.min(countMax, pageLength),
    keysOnly: true,
  });
  try {
    const found: DueRecord[] = [];
    for (let page = await iterator.next(); page.length > 0; page = await iterator.next()) {
      for (const { key } of page) {
        const entry = decodeExpiryKey(key);
        if (found.push(entry) >= countMax || isLast?.(entry) === true) return found;
      }
      if (isStopped?.() === true) break;
    }
    return found;
  } finally {
    await iterator.close();
  }
}
