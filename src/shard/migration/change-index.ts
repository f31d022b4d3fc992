/**
 * The change index: a change log from which the target of a migration catches up. While a slot is
 * exported, each change adds one entry per modified record, in the same engine batch. For example,
 * a put of `k` as change 42 adds the entry (42, value, `k`). Entries hold keys, not values. The
 * index is replicated, so a new leader of the source can continue the export.
 *
 *   index key = slot instance, KeyKind.change, migration u64, change u64, record kind u8, key
 */
import {
  decodeSlotKey,
  KeyKind,
  kindRange,
  slotKey,
  type KeyRange,
  type SlotInstance,
} from '../../../storage/index.js';
import { asBuffer } from '../../runtime/bytes.js';

const recordKinds = [KeyKind.value, KeyKind.session, KeyKind.element, KeyKind.garbage] as const;
/** The kinds of records that migrate with a slot. The target rebuilds the indexes from them. */
export type RecordKind = (typeof recordKinds)[number];

/** Validates a record kind. Throws RangeError for a kind that does not migrate. */
export function parseRecordKind(code: number): RecordKind {
  const kind = recordKinds.find((each) => each === code);
  if (kind === undefined) throw new RangeError(`records of kind ${code} do not travel`);
  return kind;
}

export interface IndexedChange {
  /** The id of the migration that exports the slot. */
  readonly migration: number;
  /** The number of the slot change that modified the record. */
  readonly change: number;
  readonly kind: RecordKind;
  /** The user key, client id, element key or collection id, depending on `kind`. */
  readonly key: Uint8Array;
}

const headerBytes = 17;

export function encodeChangeKey(
  prefix: Uint8Array,
  slotInstance: SlotInstance,
  { migration, change, kind, key }: IndexedChange,
): Uint8Array {
  const name = Buffer.allocUnsafe(headerBytes + key.length);
  name.writeBigUInt64BE(BigInt(migration), 0);
  name.writeBigUInt64BE(BigInt(change), 8);
  name[16] = kind;
  name.set(key, headerBytes);
  return slotKey(prefix, slotInstance, KeyKind.change, name);
}

export function decodeChangeKey(bytes: Uint8Array): IndexedChange {
  const { userKey } = decodeSlotKey(bytes);
  const name = asBuffer(userKey);
  return {
    migration: Number(name.readBigUInt64BE(0)),
    change: Number(name.readBigUInt64BE(8)),
    kind: parseRecordKind(name[16] ?? 0),
    key: name.subarray(headerBytes),
  };
}

/** Returns the key range of all index entries of a migration. */
export function getChangeRange(
  prefix: Uint8Array,
  slotInstance: SlotInstance,
  migration: number,
): KeyRange {
  const name = Buffer.alloc(8);
  name.writeBigUInt64BE(BigInt(migration));
  return kindRange(prefix, slotInstance, KeyKind.change, name);
}

/** Returns the key range of a migration's index entries after the given change. */
export function getChangeRangeAfter(
  prefix: Uint8Array,
  slotInstance: SlotInstance,
  { migration, change }: Pick<IndexedChange, 'migration' | 'change'>,
): KeyRange {
  const name = Buffer.alloc(16);
  name.writeBigUInt64BE(BigInt(migration), 0);
  name.writeBigUInt64BE(BigInt(change + 1), 8);
  const { start } = kindRange(prefix, slotInstance, KeyKind.change, name);
  return { start, end: getChangeRange(prefix, slotInstance, migration).end };
}
