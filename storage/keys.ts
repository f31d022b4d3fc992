/**
 * The key layout of the state engine. Numbers are big-endian, so keys sort by their fields in this
 * order:
 *
 * [group u32][replica u32][slot u16][instance u64][kind u8][escaped user key][subkey]
 *
 * Each slot is a contiguous range, and so is each instance of a slot. The instance is the id of the migration
 * that brought the slot here (initially 0), so a delayed range delete of an old copy never touches the live
 * one. User keys are escaped (00 -> 00 FF, terminator 00 01), so that they keep their order, no encoded key
 * is a prefix of another, and keys with a common prefix form one range.
 *
 * The key index lists a replica's user keys across its slots. Its entries lie among the replica markers:
 *
 * [group u32][replica u32][FF FF]['k'][generation u32][escaped user key][slot u16][instance u64]
 */
import type { GroupId, ReplicaId } from '../raft/index.js';
import { asBuffer } from './buffers.js';
import type { KeyRange } from './engine.js';
import { allocateScratch } from './scratch.js';
import { joinUint64 } from './uint64.js';

/**
 * The type of record that an engine key holds. `change` and `tombstone` exist only while the slot migrates.
 * The values 7 to 9 and from 12 up are unused.
 */
export const KeyKind = {
  value: 1,
  /** The record of a client session, which deduplicates retried commands. */
  session: 2,
  /** An entry of the index that orders keys by their expiry time. */
  expiry: 3,
  /** One element of a large collection, which stores each element in its own record. */
  element: 4,
  /** The score index of a sorted set, which orders its members by score. */
  score: 5,
  /** Marks a deleted collection whose elements have not been garbage-collected yet. */
  garbage: 6,
  /** Records that a key changed while its slot migrates. */
  change: 10,
  tombstone: 11,
} as const;
export type KeyKind = (typeof KeyKind)[keyof typeof KeyKind];

/**
 * Slot numbers 0 to 16383 are hash slots. Those up to 65533 are for pins, which give one key or key
 * prefix a slot of its own. The last two numbers are reserved for metadata.
 */
const stateMachineSlot = 0xfffe;
const replicaMarkerSlot = 0xffff;
export const replicaPrefixBytes = 8;
const keyHeaderBytes = replicaPrefixBytes + 2 + 8 + 1;
const indexPrefixBytes = replicaPrefixBytes + 2 + 1 + 4;
const slotInstanceBytes = 2 + 8;
const escapeByte = 0x00;
const escapedZeroByte = 0xff;
const terminatorByte = 0x01;
/** Copying this many bytes in a loop is faster than a native search for a zero byte. */
const copiedSuffixBytesMax = 64;
const noSubkey = Buffer.alloc(0);

/** Returns the 8-byte prefix that all engine keys of a replica share. */
export function replicaPrefix(group: GroupId, replica: ReplicaId): Uint8Array {
  const prefix = Buffer.allocUnsafe(replicaPrefixBytes);
  prefix.writeUInt32BE(group, 0);
  prefix.writeUInt32BE(replica, 4);
  return prefix;
}

/** Returns the replica to which a key belongs, or undefined if the key is too short for one. */
export function readReplicaPrefix(
  key: Uint8Array,
): { readonly group: GroupId; readonly replica: ReplicaId } | undefined {
  if (key.length < replicaPrefixBytes) return undefined;
  const bytes = asBuffer(key);
  return { group: bytes.readUInt32BE(0) as GroupId, replica: bytes.readUInt32BE(4) as ReplicaId };
}

/** Returns the range of all keys of a replica, which is deleted when the replica is removed. */
export function replicaRange(prefix: Uint8Array): KeyRange {
  return { start: prefix, end: prefixUpperBound(prefix) };
}

/**
 * Returns the range of the state machine's keys, which Raft snapshots carry. The range excludes
 * replica-local records such as the applied index.
 */
export function stateMachineRange(prefix: Uint8Array): KeyRange {
  return { start: prefix, end: reservedSlotKey(prefix, replicaMarkerSlot, '') };
}

/** Returns the key of a state machine record that belongs to no slot. `name` must be ASCII. */
export function stateMachineKey(prefix: Uint8Array, name: string): Uint8Array {
  return reservedSlotKey(prefix, stateMachineSlot, name);
}

/**
 * Returns the key of a replica marker: a replica-local record, such as the applied index, that is
 * not part of Raft snapshots. `name` is encoded as Latin-1, one byte per character. Names that start
 * with `j`, `k` and `w` are reserved for the key journal, the key index and the watch history.
 */
export function replicaMarkerKey(prefix: Uint8Array, name: string): Uint8Array {
  return reservedSlotKey(prefix, replicaMarkerSlot, name);
}

function reservedSlotKey(prefix: Uint8Array, reservedSlot: number, name: string): Uint8Array {
  const key = Buffer.allocUnsafe(replicaPrefixBytes + 2 + name.length);
  key.set(prefix);
  key.writeUInt16BE(reservedSlot, replicaPrefixBytes);
  key.write(name, replicaPrefixBytes + 2, 'latin1');
  return key;
}

/** Identifies one copy of a slot on a shard. Each migration to the shard creates a new copy. */
export interface SlotInstance {
  readonly slot: number;
  /** The id of the migration that brought the slot to this shard, or 0 if it never moved. */
  readonly instance: number;
}

/** Encodes the engine key of a record in a slot. `subkey` is appended unescaped after the user key. */
export function slotKey(
  prefix: Uint8Array,
  slotInstance: SlotInstance,
  kind: KeyKind,
  userKey: Uint8Array,
  subkey?: Uint8Array,
): Uint8Array {
  const escaped = escapedLength(userKey);
  const key = allocateScratch(keyHeaderBytes + escaped + 2 + (subkey?.length ?? 0));
  writeKeyHeader(key, prefix, slotInstance, kind);
  let at = writeEscaped(key, keyHeaderBytes, userKey);
  key[at++] = escapeByte;
  key[at++] = terminatorByte;
  if (subkey !== undefined) key.set(subkey, at);
  return key;
}

/**
 * Returns the range of all keys of a slot, including old copies that earlier migrations left
 * behind.
 */
export function slotRange(prefix: Uint8Array, slot: number): KeyRange {
  const start = Buffer.allocUnsafe(replicaPrefixBytes + 2);
  start.set(prefix);
  start.writeUInt16BE(slot, replicaPrefixBytes);
  return { start, end: prefixUpperBound(start) };
}

/**
 * Returns the range of all keys of one slot instance, that is, of the copy of the slot that one
 * migration brought here.
 */
export function instanceRange(prefix: Uint8Array, slotInstance: SlotInstance): KeyRange {
  const header = Buffer.allocUnsafe(keyHeaderBytes);
  writeKeyHeader(header, prefix, slotInstance, KeyKind.value);
  const start = header.subarray(0, keyHeaderBytes - 1);
  return { start, end: prefixUpperBound(start) };
}

/** Returns the range of a slot's keys of one kind whose user key starts with `userPrefix` (default: all). */
export function kindRange(
  prefix: Uint8Array,
  slotInstance: SlotInstance,
  kind: KeyKind,
  userPrefix: Uint8Array = new Uint8Array(),
): KeyRange {
  const start = Buffer.allocUnsafe(keyHeaderBytes + escapedLength(userPrefix));
  writeKeyHeader(start, prefix, slotInstance, kind);
  writeEscaped(start, keyHeaderBytes, userPrefix);
  return { start, end: prefixUpperBound(start) };
}

/** Returns the range of a slot instance's keys from kind `first` to kind `last`, inclusive. */
export function kindsRange(
  prefix: Uint8Array,
  slotInstance: SlotInstance,
  first: KeyKind,
  last: KeyKind,
): KeyRange {
  return {
    start: kindRange(prefix, slotInstance, first).start,
    end: kindRange(prefix, slotInstance, last).end,
  };
}

/**
 * Returns a small integer that sorts the keys of a replica by slot. It is much cheaper than comparing
 * keys. Different replicas may share numbers, which affects only the speed of a write.
 */
export function getSlotOrder(key: Uint8Array): number {
  const group = ((key[2] ?? 0) << 8) | (key[3] ?? 0);
  const slot = ((key[replicaPrefixBytes] ?? 0) << 8) | (key[replicaPrefixBytes + 1] ?? 0);
  return ((group & 0x3fff) << 16) | slot;
}

export function isWithinOneSlot({ start, end }: KeyRange): boolean {
  for (let at = 0; at < replicaPrefixBytes + 2; at++)
    if (start[at] === undefined || start[at] !== end[at]) return false;
  return true;
}

export interface SlotKeyParts extends SlotInstance {
  readonly kind: number;
  readonly userKey: Uint8Array;
  /** The unescaped bytes that follow the user key. They are empty if the key has no subkey. */
  readonly subkey: Uint8Array;
}

/** Decodes a key made by `slotKey`. The parts may alias `bytes`. Throws RangeError for a malformed key. */
export function decodeSlotKey(bytes: Uint8Array): SlotKeyParts {
  const key = asBuffer(bytes);
  if (key.length < keyHeaderBytes + 2)
    throw new RangeError(`engine key of ${key.length} bytes is too short`);
  const slot = key.readUInt16BE(replicaPrefixBytes);
  const instance = joinUint64(
    key.readUInt32BE(replicaPrefixBytes + 2),
    key.readUInt32BE(replicaPrefixBytes + 6),
  );
  const end = key.indexOf(escapeByte, keyHeaderBytes);
  // Fast path: most user keys contain no zero byte and need no unescaping.
  if (end >= 0 && key[end + 1] === terminatorByte)
    return {
      slot,
      instance,
      kind: key[keyHeaderBytes - 1] ?? 0,
      userKey: key.subarray(keyHeaderBytes, end),
      subkey: end + 2 === key.length ? noSubkey : key.subarray(end + 2),
    };
  return {
    slot,
    instance,
    kind: key[keyHeaderBytes - 1] ?? 0,
    ...readEscaped(key, keyHeaderBytes),
  };
}

/** Decodes the escaped user key that starts at offset `from`, and returns it with the bytes after it. */
function readEscaped(key: Uint8Array, from: number): Pick<SlotKeyParts, 'userKey' | 'subkey'> {
  const userKey = Buffer.allocUnsafe(key.length - from);
  let length = 0;
  for (let at = from; at < key.length; at++) {
    const byte = key[at] ?? 0;
    if (byte !== escapeByte) {
      userKey[length++] = byte;
      continue;
    }
    const next = key[++at];
    if (next === terminatorByte)
      return { userKey: userKey.subarray(0, length), subkey: key.subarray(at + 1) };
    if (next !== escapedZeroByte) break;
    userKey[length++] = 0;
  }
  throw new RangeError('engine key has no terminated user key');
}

/** An entry of the key index says that a slot instance may store a value for a user key. */
export interface IndexEntry extends SlotInstance {
  readonly userKey: Uint8Array;
}

/** Returns the prefix of the entries in one generation of a replica's key index, or in all of them. */
export function keyIndexPrefix(replica: Uint8Array, generation?: number): Uint8Array {
  const common = reservedSlotKey(replica, replicaMarkerSlot, 'k');
  if (generation === undefined) return common;
  const prefix = Buffer.concat([common], indexPrefixBytes);
  prefix.writeUInt32BE(generation, common.length);
  return prefix;
}

/** Returns the engine key of an entry of the key index. */
export function encodeIndexEntry(
  indexPrefix: Uint8Array,
  slotInstance: SlotInstance,
  userKey: Uint8Array,
): Uint8Array {
  const key = allocateScratch(indexPrefixBytes + escapedLength(userKey) + 2 + slotInstanceBytes);
  key.set(indexPrefix);
  let at = writeEscaped(key, indexPrefixBytes, userKey);
  key[at++] = escapeByte;
  key[at++] = terminatorByte;
  writeSlotInstance(key, at, slotInstance);
  return key;
}

/** Decodes a key made by `encodeIndexEntry`. The user key may alias `bytes`. */
export function decodeIndexEntry(bytes: Uint8Array): IndexEntry {
  const key = asBuffer(bytes);
  const at = key.length - slotInstanceBytes;
  const hasZeroByte = key.indexOf(escapeByte, indexPrefixBytes) < at - 2;
  return {
    slot: key.readUInt16BE(at),
    instance: joinUint64(key.readUInt32BE(at + 2), key.readUInt32BE(at + 6)),
    userKey: hasZeroByte
      ? readEscaped(key, indexPrefixBytes).userKey
      : key.subarray(indexPrefixBytes, at - 2),
  };
}

/** Returns the range of the index entries for a range of user keys, in which an empty end is no bound. */
export function keyIndexRange(
  indexPrefix: Uint8Array,
  userKeys: KeyRange = { start: noSubkey, end: noSubkey },
): KeyRange {
  const encodeBound = (userKey: Uint8Array): Uint8Array => {
    const bound = Buffer.concat([indexPrefix], indexPrefix.length + escapedLength(userKey));
    writeEscaped(bound, indexPrefix.length, userKey);
    return bound;
  };
  const end = userKeys.end.length === 0 ? prefixUpperBound(indexPrefix) : encodeBound(userKeys.end);
  return { start: encodeBound(userKeys.start), end };
}

/**
 * Returns the rest of the user key after a prefix, without decoding the whole key. The second
 * argument is the start key of the `kindRange` for that prefix. The key must not have a subkey.
 */
export function extractKeySuffix(key: Uint8Array, { length: start }: Uint8Array): Buffer {
  const end = key.length - 2;
  if (end - start > copiedSuffixBytesMax && key.indexOf(escapeByte, start) === end)
    return asBuffer(key).subarray(start, end);
  let length = end - start;
  for (let at = start; at < end; at++) if (key[at] === escapeByte) length--;
  const suffix = Buffer.allocUnsafe(length);
  for (let at = start, n = 0; at < end; at += key[at] === escapeByte ? 2 : 1)
    suffix[n++] = key[at] ?? 0;
  return suffix;
}

function writeKeyHeader(
  key: Buffer,
  prefix: Uint8Array,
  slotInstance: SlotInstance,
  kind: KeyKind,
): void {
  key.set(prefix);
  writeSlotInstance(key, replicaPrefixBytes, slotInstance);
  key[keyHeaderBytes - 1] = kind;
}

function writeSlotInstance(key: Buffer, at: number, { slot, instance }: SlotInstance): void {
  key.writeUInt16BE(slot, at);
  key.writeUInt32BE(Math.floor(instance / 2 ** 32), at + 2);
  key.writeUInt32BE(instance >>> 0, at + 6);
}

function escapedLength(userKey: Uint8Array): number {
  let length = userKey.length;
  for (let n = 0; n < userKey.length; n++) if (userKey[n] === escapeByte) length++;
  return length;
}

function writeEscaped(key: Buffer, from: number, userKey: Uint8Array): number {
  let at = from;
  for (let n = 0; n < userKey.length; n++) {
    const byte = userKey[n] ?? 0;
    key[at++] = byte;
    if (byte === escapeByte) key[at++] = escapedZeroByte;
  }
  return at;
}

/** Returns the smallest key that sorts after all keys starting with `prefix`. */
export function prefixUpperBound(prefix: Uint8Array): Uint8Array {
  const end = Buffer.from(prefix);
  for (let at = end.length - 1; at >= 0; at--) {
    const byte = end[at] ?? 0;
    if (byte === 0xff) continue;
    end[at] = byte + 1;
    return end.subarray(0, at + 1);
  }
  throw new RangeError('a prefix of only FF bytes has no upper bound');
}

/** Returns the smallest key that sorts after `key`. */
export function getNextKey(key: Uint8Array): Uint8Array {
  return Buffer.concat([key, Buffer.of(0)]);
}
