/**
 * Binary encoding of streams, which always have one record per element. The head follows the common
 * metadata of a collection, whose element count and size cover all records below.
 *
 *   head = length, first id, last id, highest deleted id, entries added, groups, generation,
 *          last number, then for each garbage range: from, to (each with a length)
 *
 *   element key                        content
 *   1, generation, id                  the entry's fields and values (packed.ts)
 *   2, group name                      number, last delivered id, entries read, consumers,
 *                                      pending count, first pending id
 *   3, group, 1, consumer name         number, time last seen, pending count, first pending id,
 *                                      and from level 6 the time last active (8 bytes), if it differs
 *   3, group, 2, id                    consumer, delivery time, delivery count, consumer name
 *   3, group, 3, consumer, id          empty; the index of a consumer's pending entries
 *
 * Generations, groups and consumers are identified by numbers that a stream never reuses, so a new
 * group does not see the remains of a destroyed one of the same name. Numbers, counts and times
 * have 6 bytes; counters that clients can set have 8, and are signed.
 */
import { PackedReader, PackedWriter } from '../packed.js';
import { decodeId, encodeId, idPartMax, streamIdBytes, type StreamId } from './stream-id.js';

/** The element keys from `from` up to, but not including, `to`. */
export interface KeyRange {
  readonly from: Buffer;
  readonly to: Buffer;
}

export interface StreamHead {
  /** The number of entries. */
  length: number;
  /** The id of the first entry, or 0 if there is none. */
  firstId: StreamId;
  /** The id that the next entry must exceed. */
  lastId: StreamId;
  /** The highest id that XDEL has removed. */
  deletedIdMax: StreamId;
  entriesAdded: bigint;
  groupCount: number;
  /** Changes when the stream is emptied, because XSETID then permits the old ids again. */
  generation: number;
  /** The number that was last given to a generation, group or consumer. */
  lastNumber: number;
  /** The records that no longer belong to the stream, but are still stored. */
  garbage: readonly KeyRange[];
}

/** What a group and a consumer each know about their pending entries. */
export interface PendingSummary {
  pendingCount: number;
  /** The lowest pending id, if there is one. Scans start here, past the engine's tombstones. */
  firstPendingId: StreamId;
}

export interface GroupState extends PendingSummary {
  readonly number: number;
  lastDeliveredId: StreamId;
  /** How many of all entries ever added the group has read, or -1 if that is unknown. */
  entriesRead: bigint;
  consumerCount: number;
}

export interface Consumer extends PendingSummary {
  readonly name: Buffer;
  readonly number: number;
  /** When the consumer last tried to read or claim entries. */
  seenMs: number;
  /** When the consumer last got new entries, or `neverActive`. */
  activeMs: number;
}

/** The active time of a consumer that has never received an entry, as XINFO reports it. */
export const neverActive = -1;

/** An entry that was delivered to a consumer and is not yet acknowledged. */
export interface PendingEntry {
  readonly id: StreamId;
  readonly consumerNumber: number;
  readonly consumerName: Buffer;
  readonly deliveredMs: number;
  readonly deliveryCount: bigint;
}

const numberBytes = 6;

/** Encodes numbers in 6 bytes, and copies buffers. */
function join(...parts: readonly (number | Buffer)[]): Buffer {
  let length = 0;
  for (const part of parts) length += typeof part === 'number' ? numberBytes : part.length;
  const bytes = Buffer.allocUnsafe(length);
  let at = 0;
  for (const part of parts)
    at =
      typeof part === 'number'
        ? bytes.writeUIntBE(part, at, numberBytes)
        : at + part.copy(bytes, at);
  return bytes;
}

function encodeCounter(value: bigint): Buffer {
  const bytes = Buffer.allocUnsafe(8);
  bytes.writeBigUInt64BE(value & idPartMax);
  return bytes;
}

/** Reads the fields of a record in order. Throws RangeError if the record is too short. */
class FieldReader {
  private readonly bytes: Buffer;
  private offset = 0;

  constructor(bytes: Buffer) {
    this.bytes = bytes;
  }

  number(): number {
    return this.bytes.readUIntBE(this.advance(numberBytes), numberBytes);
  }

  counter(): bigint {
    return this.bytes.readBigInt64BE(this.advance(8));
  }

  id(): StreamId {
    return decodeId(this.bytes.subarray(this.advance(streamIdBytes), this.offset));
  }

  rest(): Buffer {
    return this.bytes.subarray(this.offset);
  }

  private advance(length: number): number {
    this.offset += length;
    if (this.offset > this.bytes.length) throw new RangeError('a stream record is too short');
    return this.offset - length;
  }
}

// ---- keys

/** The first byte of an element key says what the record holds. */
const keyTags = { entry: Buffer.of(1), groupName: Buffer.of(2), group: Buffer.of(3) };
/** Within a group, the byte after the group's number says what the record holds. */
const groupTags = { consumer: Buffer.of(1), pending: Buffer.of(2), index: Buffer.of(3) };
/** Appending this byte to a key gives the next possible key. */
const zero = Buffer.of(0);

export const entryPrefix = (generation: number): Buffer => join(keyTags.entry, generation);
export const groupNamePrefix: Buffer = keyTags.groupName;
/** Returns the prefix of a group's consumers, pending entries and index. */
export const groupPrefix = (group: number): Buffer => join(keyTags.group, group);
export const consumerPrefix = (group: number): Buffer =>
  join(keyTags.group, group, groupTags.consumer);
export const pendingPrefix = (group: number): Buffer =>
  join(keyTags.group, group, groupTags.pending);
export const indexPrefix = (group: number, consumer: number): Buffer =>
  join(keyTags.group, group, groupTags.index, consumer);

export const toIdKey = (prefix: Buffer, id: StreamId): Buffer => join(prefix, encodeId(id));

/** Returns the keys of the ids from `first` through `last`. */
export function toIdRange(prefix: Buffer, first: StreamId, last: StreamId): KeyRange {
  return { from: toIdKey(prefix, first), to: join(prefix, encodeId(last), zero) };
}

/** Returns all keys that start with a prefix. */
export function toPrefixRange(prefix: Buffer): KeyRange {
  const to = Buffer.from(prefix.subarray(0, prefix.findLastIndex((byte) => byte < 255) + 1));
  to.writeUInt8(to.readUInt8(to.length - 1) + 1, to.length - 1);
  return { from: prefix, to };
}

/** Returns the consumer and the pending entry to which a key of the index refers, if it is one. */
export function decodeIndexKey(
  key: Buffer,
): { readonly consumerNumber: number; readonly pendingKey: Buffer } | undefined {
  if (key[0] !== keyTags.group[0] || key[1 + numberBytes] !== groupTags.index[0]) return undefined;
  return {
    consumerNumber: key.readUIntBE(2 + numberBytes, numberBytes),
    pendingKey: toIdKey(pendingPrefix(key.readUIntBE(1, numberBytes)), decodeId(key)),
  };
}

/** Returns the bytes before the id in a key that ends with one, and otherwise undefined. */
export function findIdPrefix(key: Buffer): Buffer | undefined {
  const kindInGroup = key[0] === keyTags.group[0] ? key[1 + numberBytes] : undefined;
  let length = Infinity;
  if (key[0] === keyTags.entry[0]) length = 1 + numberBytes;
  else if (kindInGroup === groupTags.pending[0]) length = 2 + numberBytes;
  else if (kindInGroup === groupTags.index[0]) length = 2 + 2 * numberBytes;
  return key.length >= length ? key.subarray(0, length) : undefined;
}

export function isGarbage({ garbage }: StreamHead, key: Buffer): boolean {
  return garbage.some(({ from, to }) => key.compare(from) >= 0 && key.compare(to) < 0);
}

// ---- contents

export function encodeStrings(strings: readonly Buffer[]): Buffer {
  const writer = new PackedWriter();
  for (const string of strings) writer.writeElement(string);
  return writer.finish();
}

export function decodeStrings(bytes: Uint8Array): Buffer[] {
  const strings: Buffer[] = [];
  for (const reader = new PackedReader(bytes); !reader.isDone;) strings.push(reader.readElement());
  return strings;
}

export function encodeHead(head: StreamHead): Buffer {
  return join(
    head.length,
    encodeId(head.firstId),
    encodeId(head.lastId),
    encodeId(head.deletedIdMax),
    encodeCounter(head.entriesAdded),
    head.groupCount,
    head.generation,
    head.lastNumber,
    encodeStrings(head.garbage.flatMap(({ from, to }) => [from, to])),
  );
}

export function decodeHead(bytes: Buffer): StreamHead {
  const fields = new FieldReader(bytes);
  const garbage: KeyRange[] = [];
  const head = {
    length: fields.number(),
    firstId: fields.id(),
    lastId: fields.id(),
    deletedIdMax: fields.id(),
    entriesAdded: fields.counter(),
    groupCount: fields.number(),
    generation: fields.number(),
    lastNumber: fields.number(),
    garbage,
  };
  for (const reader = new PackedReader(fields.rest()); !reader.isDone;)
    garbage.push({ from: reader.readElement(), to: reader.readElement() });
  return head;
}

export function encodeGroup(group: GroupState): Buffer {
  return join(
    group.number,
    encodeId(group.lastDeliveredId),
    encodeCounter(group.entriesRead),
    group.consumerCount,
    group.pendingCount,
    encodeId(group.firstPendingId),
  );
}

export function decodeGroup(content: Buffer): GroupState {
  const fields = new FieldReader(content);
  return {
    number: fields.number(),
    lastDeliveredId: fields.id(),
    entriesRead: fields.counter(),
    consumerCount: fields.number(),
    pendingCount: fields.number(),
    firstPendingId: fields.id(),
  };
}

export function encodeConsumer(consumer: Consumer): Buffer {
  const { number, seenMs, activeMs, pendingCount, firstPendingId } = consumer;
  const activeTime = activeMs === seenMs ? [] : [encodeCounter(BigInt(activeMs))];
  return join(number, seenMs, pendingCount, encodeId(firstPendingId), ...activeTime);
}

export function decodeConsumer(name: Buffer, content: Buffer): Consumer {
  const fields = new FieldReader(content);
  const [number, seenMs, pendingCount] = [fields.number(), fields.number(), fields.number()];
  const firstPendingId = fields.id();
  const activeMs = fields.rest().length === 0 ? seenMs : Number(fields.counter());
  return { name, number, seenMs, activeMs, pendingCount, firstPendingId };
}

export function encodePending(pending: PendingEntry): Buffer {
  const { consumerNumber, deliveredMs, deliveryCount, consumerName } = pending;
  return join(consumerNumber, deliveredMs, encodeCounter(deliveryCount), consumerName);
}

export function decodePending(id: StreamId, content: Buffer): PendingEntry {
  const fields = new FieldReader(content);
  return {
    id,
    consumerNumber: fields.number(),
    deliveredMs: fields.number(),
    deliveryCount: fields.counter(),
    consumerName: fields.rest(),
  };
}
