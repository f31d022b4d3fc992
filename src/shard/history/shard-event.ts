/**
 * The events that a replica derives from its log, and their encoding in memory and on disk. All
 * replicas of a shard derive the same events at the same log index, so a watcher can continue on any
 * of them.
 *
 *   entry    = events, back to back
 *   change   = kind u8, cause u8, is new u8, type u8, slot u16, revision u64, expires u64, key, value
 *   transfer = kind u8, slot u16, hash slot u16, epoch u64, shard u32, has pin u8, [rule]
 *   pin      = kind u8, hash slot u16, rule
 *   rule     = slot u16, is prefix u8, key
 *   flush    = kind u8, database u8, count u32, then each: first u16, last u16
 *   piece    = kind u8, is last u8, round
 *   final    = kind u8, key, value
 */
import type { GroupId, LogIndex } from '../../../raft/index.js';
import { ByteReader, ByteWriter, noBytes, startsWith } from '../../runtime/bytes.js';
import type { PinRule } from '../../slots/pins.js';
import type { Slot } from '../../slots/slot.js';
import type { SlotSpan } from '../../slots/slot-spans.js';
import { decodeType, encodeType, type CollectionType } from '../values/collection-type.js';

const causes = ['set', 'incrby', 'del', 'expired', 'job'] as const;
/**
 * What changed a key. `set`, `incrby` and `del` are direct writes, also within a Txn. `job` is the
 * net change of Redis commands that the leader planned together. Every `expired`
 * event has the cause `expired`, also if a write found the key expired.
 */
export type ChangeCause = (typeof causes)[number];

/** A committed change of one key. */
export interface KeyChange {
  readonly kind: 'put' | 'delete' | 'expired';
  readonly cause: ChangeCause;
  /** True for a put of a key that was absent or expired. */
  readonly isNew: boolean;
  /** The key's pin if it has one, or else its hash slot. */
  readonly slot: Slot;
  readonly key: Uint8Array;
  /** The type of the new value, or of the removed one. A string has none, unless it is expanded. */
  readonly type: CollectionType | 'string' | undefined;
  /**
   * Never decreases for a key. Two events share a revision if one write caused both, as with the
   * `expired` before an overwrite.
   */
  readonly revision: number;
  /** The expiry of a put in log time, or 0. */
  readonly expiresAtMs: number;
  /** The string that was put, or its metadata and delta (string-delta.ts) if it is expanded. Empty for collections and removals. */
  readonly value: Uint8Array;
}

/** Marks the index at which a slot left this shard (`handover`) or began to serve (`activate`). */
export interface TransferMark {
  readonly kind: 'handover' | 'activate';
  readonly slot: Slot;
  /** Equals `slot`, unless that is a pin. */
  readonly hashSlot: Slot;
  /** The keys of `slot`, if it is a pin. */
  readonly pin: PinRule | undefined;
  /** The slot's new epoch, which is the same in a handover and in its activate. */
  readonly epoch: number;
  /** The other shard: the target of a handover, or the source of an activate. */
  readonly shard: GroupId;
}

/**
 * Marks the index from which keys belong to a pin (`pin`), or to their hash slot again (`unpin`).
 * Both slots are on this shard at that index.
 */
export interface PinMark {
  readonly kind: 'pin' | 'unpin';
  readonly hashSlot: Slot;
  readonly pin: PinRule;
}

/** Marks keys that changed without events. It is a gap for every watcher of these slots. */
export interface FlushMark {
  readonly kind: 'flush';
  /** The hash slots whose keys, or whose pins' keys, were affected. */
  readonly hashSlots: readonly SlotSpan[];
  /** The numbered database to which all these keys belong, or 0 if they may be any keys. */
  readonly database: number;
}

/** Marks an entry that applies one piece of a staged round. */
export interface PieceMark {
  readonly kind: 'piece';
  /** The round's id, as text. */
  readonly round: string;
  readonly isLast: boolean;
}

/**
 * The content of an expanded string that the entry has removed or replaced. It follows the entry's
 * other events, and watches use it only to rebuild the string's earlier values.
 * Unlike all other events, it may be missing on some replicas.
 */
export interface FinalValue {
  readonly kind: 'finalValue';
  readonly key: Uint8Array;
  /** The string's metadata, followed by its content. */
  readonly value: Uint8Array;
}

/** The marks that concern every watcher of a shard. */
export type Mark = TransferMark | PinMark | FlushMark;
export type ShardEvent = KeyChange | Mark | PieceMark | FinalValue;

/** The events of one log entry, in the order of their effects. There is at least one. */
export interface EntryEvents {
  readonly index: LogIndex;
  readonly events: readonly ShardEvent[];
}

const kinds = [
  'put',
  'delete',
  'expired',
  'handover',
  'activate',
  'pin',
  'unpin',
  'flush',
  'piece',
  'finalValue',
] as const;

/** An encoded event is a key change if its kind is below this number. */
const changeKindCount = 3;
/** In an encoded key change, the key's length follows a header of this size. */
const changeHeaderBytes = 22;

export function isKeyChange(event: ShardEvent): event is KeyChange {
  return event.kind === 'put' || event.kind === 'delete' || event.kind === 'expired';
}

export function isMark(event: ShardEvent): event is Mark {
  return !isKeyChange(event) && event.kind !== 'piece' && event.kind !== 'finalValue';
}

export function encodeEvent(writer: ByteWriter, event: ShardEvent): void {
  writer.u8(kinds.indexOf(event.kind));
  switch (event.kind) {
    case 'put':
    case 'delete':
    case 'expired':
      writer.u8(causes.indexOf(event.cause));
      writer.bool(event.isNew);
      writer.u8(encodeType(event.type));
      writer.u16(event.slot);
      writer.u64(event.revision);
      writer.u64(event.expiresAtMs);
      writer.lengthPrefixed(event.key);
      writer.lengthPrefixed(event.value);
      break;
    case 'handover':
    case 'activate':
      writer.u16(event.slot);
      writer.u16(event.hashSlot);
      writer.u64(event.epoch);
      writer.u32(event.shard);
      writer.bool(event.pin !== undefined);
      if (event.pin !== undefined) encodePin(writer, event.pin);
      break;
    case 'pin':
    case 'unpin':
      writer.u16(event.hashSlot);
      encodePin(writer, event.pin);
      break;
    case 'piece':
      writer.bool(event.isLast);
      writer.lengthPrefixed(Buffer.from(event.round));
      break;
    case 'finalValue':
      writer.lengthPrefixed(event.key);
      writer.lengthPrefixed(event.value);
      break;
    case 'flush':
      writer.u8(event.database);
      writer.u32(event.hashSlots.length);
      for (const { first, last } of event.hashSlots) {
        writer.u16(first);
        writer.u16(last);
      }
  }
}

function encodePin(writer: ByteWriter, { slot, isPrefix, key }: PinRule): void {
  writer.u16(slot);
  writer.bool(isPrefix);
  writer.lengthPrefixed(key);
}

/** Decodes the events of one entry. Their keys and values alias `bytes`. */
export function decodeEvents(bytes: Uint8Array): readonly ShardEvent[] {
  const reader = new ByteReader(bytes);
  const events: ShardEvent[] = [];
  while (reader.remaining > 0) events.push(decodeEvent(reader));
  return events;
}

function decodeEvent(reader: ByteReader): ShardEvent {
  const kind = decodeName(reader, kinds);
  const readSlot = (): Slot => reader.u16() as Slot;
  const readPin = (): PinRule => ({
    slot: readSlot(),
    isPrefix: reader.bool(),
    key: reader.lengthPrefixed(),
  });
  switch (kind) {
    case 'put':
    case 'delete':
    case 'expired':
      return {
        kind,
        cause: decodeName(reader, causes),
        isNew: reader.bool(),
        type: decodeType(reader.u8()),
        slot: readSlot(),
        revision: reader.u64(),
        expiresAtMs: reader.u64(),
        key: reader.lengthPrefixed(),
        value: reader.lengthPrefixed(),
      };
    case 'handover':
    case 'activate':
      return {
        kind,
        slot: readSlot(),
        hashSlot: readSlot(),
        epoch: reader.u64(),
        shard: reader.u32() as GroupId,
        pin: reader.bool() ? readPin() : undefined,
      };
    case 'pin':
    case 'unpin':
      return { kind, hashSlot: readSlot(), pin: readPin() };
    case 'piece':
      return {
        kind,
        isLast: reader.bool(),
        round: Buffer.from(reader.lengthPrefixed()).toString(),
      };
    case 'finalValue':
      return { kind, key: reader.lengthPrefixed(), value: reader.lengthPrefixed() };
    case 'flush':
      return {
        kind,
        database: reader.u8(),
        hashSlots: reader.list(() => ({ first: readSlot(), last: readSlot() })),
      };
  }
}

function decodeName<T>(reader: ByteReader, names: readonly T[]): T {
  const code = reader.u8();
  const name = names[code];
  if (name === undefined) throw new RangeError(`an event has the unknown code ${code}`);
  return name;
}

/**
 * A filter returns true for the wanted keys. It must not keep `key`, whose bytes will be
 * overwritten.
 */
export type KeyFilter = (key: Uint8Array) => boolean;

/** Encodes the wanted events into new memory. Returns undefined if there are none. */
export function copyWantedEvents(
  events: readonly ShardEvent[],
  matches: KeyFilter,
  needsValue: KeyFilter,
): Uint8Array | undefined {
  let writer: ByteWriter | undefined;
  for (const event of events) {
    if (isKeyChange(event) && !matches(event.key)) continue;
    if (event.kind === 'finalValue' && !(matches(event.key) && needsValue(event.key))) continue;
    const isWhole = !isKeyChange(event) || needsValue(event.key);
    encodeEvent((writer ??= new ByteWriter()), isWhole ? event : { ...event, value: noBytes });
  }
  return writer?.finish();
}

/**
 * Returns the encoded events without those of keys outside a prefix. Marks, such as flushes, are
 * kept. It runs for every write and retention rule, so it does not decode the
 * changes.
 */
export function selectEventsByPrefix(bytes: Buffer, prefix: Uint8Array): Uint8Array {
  if (prefix.length === 0) return bytes;
  const selected = new ByteWriter();
  for (let at = 0, end = 0; at < bytes.length; at = end) {
    if (bytes.readUInt8(at) < changeKindCount) {
      const keyLength = bytes.readUInt32BE(at + changeHeaderBytes);
      const keyAt = at + changeHeaderBytes + 4;
      end = keyAt + keyLength + 4 + bytes.readUInt32BE(keyAt + keyLength);
      if (keyLength < prefix.length || !startsWith(bytes, prefix, keyAt)) continue;
    } else {
      const reader = new ByteReader(bytes.subarray(at));
      const event = decodeEvent(reader);
      end = at + reader.position;
      if (event.kind === 'finalValue' && !startsWith(event.key, prefix)) continue;
    }
    selected.raw(bytes.subarray(at, end));
  }
  return selected.finish();
}
