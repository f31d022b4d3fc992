/**
 * The change index of a slot that is exported: one key for each record that a change touched, in the
 * order of changes, written in the same batch as the change. Replicated state, so that each leader
 * of the source continues with it (R70); it names records and does not hold them.
 *
 * Index key: [slot place, kind change] user key = migration u64, change u64, record kind u8, key.
 */
import {
  decodeSlotKey,
  KeyKind,
  kindRange,
  slotKey,
  type KeyRange,
  type SlotInstance,
} from '../../../storage/index.js';

const recordKinds = [KeyKind.value, KeyKind.session, KeyKind.element, KeyKind.garbage] as const;
/** Records that travel with a slot. Indexes are computed anew. */
export type RecordKind = (typeof recordKinds)[number];

/** Throws RangeError for another kind. */
export function parseRecordKind(code: number): RecordKind {
  const kind = recordKinds.find((each) => each === code);
  if (kind === undefined) throw new RangeError(`records of kind ${code} do not travel`);
  return kind;
}

export interface IndexedChange {
  readonly migration: number;
  readonly change: number;
  readonly kind: RecordKind;
  /** User key, client id, or key of an element. */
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
  const name = Buffer.from(userKey.buffer, userKey.byteOffset, userKey.length);
  return {
    migration: Number(name.readBigUInt64BE(0)),
    change: Number(name.readBigUInt64BE(8)),
    kind: parseRecordKind(name[16] ?? 0),
    key: name.subarray(headerBytes),
  };
}

/** All entries of a migration. */
export function getChangeRange(
  prefix: Uint8Array,
  slotInstance: SlotInstance,
  migration: number,
): KeyRange {
  const name = Buffer.alloc(8);
  name.writeBigUInt64BE(BigInt(migration));
  return kindRange(prefix, slotInstance, KeyKind.change, name);
}

/** The entries of a migration behind a change. */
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
