/**
 * Encodes a stream, in the format that `stream-reader.ts` describes.
 *
 * A file gets the encoding of Redis 7.0, which lacks the active times of consumers. The next one has them, but
 * Redis 7.0 could then load none of the file's keys. A payload gets the oldest encoding that loses nothing,
 * because DUMP and RESTORE also copy streams within Quorate.
 */
import { ByteWriter, KiB, noBytes } from '../runtime/bytes.js';
import type { Emit } from './element-writer.js';
import { EntryFlag, type Element } from './format.js';
import { encodeListpack, hasAmbiguousBackLength, type PackedItem } from './packed-lists.js';
import { encodeInteger, encodeString, encodeTime } from './scalar-writer.js';

type Id = readonly [ms: bigint, sequence: bigint];

interface Entry {
  readonly id: Id;
  readonly fields: readonly Buffer[];
}

/** Encoded items and their number. One buffer holds them all, because a group can have millions. */
class CountedList {
  private readonly bytes = new ByteWriter();
  private count = 0;

  add(...parts: readonly Buffer[]): void {
    this.count++;
    for (const part of parts) this.bytes.raw(part);
  }

  finish(): readonly Buffer[] {
    return [encodeInteger(this.count), this.bytes.finish()];
  }
}

interface Consumer {
  readonly seenMs: number;
  readonly activeMs: number;
  readonly pendingIds: CountedList;
}

interface Group {
  /** The encoded name and last delivered id. */
  readonly head: readonly Buffer[];
  readonly entriesRead: bigint;
  readonly pending: CountedList;
  /** The consumers, by their names in Latin-1. */
  readonly consumers: Map<string, Consumer>;
}

/**
 * Redis 8.8 has changed how a listpack stores the length of an item for two item sizes (see
 * `hasAmbiguousBackLength`). A stream with such an item needs this RDB version.
 */
export const shortBackLengthVersion = 14;

/** This limit for one listpack is Redis' default of `stream-node-max-entries`. */
const listpackEntriesMax = 100;
/** This limit for one listpack is Redis' default of `stream-node-max-bytes`. */
const listpackBytesMax = 4 * KiB;

/**
 * Writes a stream's entries as they arrive. Consumer groups are buffered, because the file stores them
 * after the stream's metadata, which arrives last, in the HEAD row.
 *
 * A consumer or pending entry belongs to the group that its row names. That need not be the latest
 * group, because a snapshot lists all groups before the members of the first.
 */
export class StreamWriter {
  listpackCount = 0;
  /** True once the HEAD row has arrived, which holds the stream's metadata and is its last row. */
  isComplete = false;
  /** The encoding that the stream needs. It is final once the stream is complete. */
  encoding: 'stream1' | 'stream2' | 'stream3';
  /** True if the stream needs `shortBackLengthVersion`. */
  needsShortBackLength = false;
  private readonly emit: Emit;
  private readonly target: 'file' | 'payload';
  /** Maps the name of each consumer group to that group. Names are decoded as Latin-1, which keeps every byte. */
  private readonly groups = new Map<string, Group>();
  private entries: Entry[] = [];
  private entryBytes = 0;
  private length = 0;
  private firstId: Id = [0n, 0n];

  constructor(emit: Emit, target: 'file' | 'payload') {
    this.emit = emit;
    this.target = target;
    this.encoding = target === 'file' ? 'stream2' : 'stream1';
  }

  addRow(row: Element): void {
    const [kind, first = noBytes, second, third] = row;
    if (String(kind) === 'ENTRY') this.addEntry({ id: parseId(first), fields: row.slice(2) });
    else if (String(kind) === 'HEAD')
      this.finish(parseId(first), parseCounter(second), parseId(third));
    else if (String(kind) === 'CONSUMER')
      this.findOrAddConsumer(this.requireGroup(first), second, third, row[4]);
    else if (String(kind) === 'PENDING') this.addPending(this.requireGroup(first), row.slice(2));
    else
      this.groups.set(first.toString('latin1'), {
        head: [encodeString(first), ...parseId(second).map(encodeInteger)],
        entriesRead: parseCounter(third),
        pending: new CountedList(),
        consumers: new Map(),
      });
  }

  private addEntry(entry: Entry): void {
    if (this.length++ === 0) this.firstId = entry.id;
    this.entries.push(entry);
    this.needsShortBackLength ||= entry.fields.some(hasAmbiguousBackLength);
    for (const { length } of entry.fields) this.entryBytes += length;
    if (this.entries.length === listpackEntriesMax || this.entryBytes >= listpackBytesMax)
      this.emitListpack();
  }

  private emitListpack(): void {
    const [base] = this.entries;
    if (base === undefined) return;
    const names = base.fields.filter((_, at) => at % 2 === 0);
    const items = this.entries.flatMap(({ id, fields }): PackedItem[] => {
      const hasSameFields =
        fields.length === base.fields.length &&
        names.every((name, at) => fields[2 * at]?.equals(name));
      const entry = [
        hasSameFields ? EntryFlag.sameFields : 0,
        id[0] - base.id[0],
        id[1] - base.id[1],
        ...(hasSameFields
          ? fields.filter((_, at) => at % 2 === 1)
          : [fields.length / 2, ...fields]),
      ];
      return [...entry, entry.length];
    });
    const listpack = encodeListpack([this.entries.length, 0, names.length, ...names, 0, ...items]);
    this.emit(encodeString(encodeBinaryId(base.id)), encodeString(listpack));
    this.listpackCount++;
    [this.entries, this.entryBytes] = [[], 0];
  }

  private requireGroup(name: Buffer): Group {
    const group = this.groups.get(name.toString('latin1'));
    if (group === undefined) throw new RangeError('a row of a stream precedes its group');
    return group;
  }

  private findOrAddConsumer(
    { consumers }: Group,
    name = noBytes,
    seen = noBytes,
    active = seen,
  ): Consumer {
    const known = consumers.get(name.toString('latin1'));
    if (known !== undefined) return known;
    const [seenMs, activeMs] = [Number(seen), Number(active)];
    if (this.target === 'payload' && activeMs !== seenMs) this.encoding = 'stream3';
    const consumer = { seenMs, activeMs, pendingIds: new CountedList() };
    consumers.set(name.toString('latin1'), consumer);
    return consumer;
  }

  private addPending(group: Group, [idText, consumer, count, timeMs]: Element): void {
    const id = encodeBinaryId(parseId(idText));
    group.pending.add(id, encodeTime(Number(timeMs)), encodeInteger(parseCounter(count)));
    this.findOrAddConsumer(group, consumer, timeMs).pendingIds.add(id);
  }

  private finish(lastId: Id, entriesAdded: bigint, deletedIdMax: Id): void {
    const { emit, groups, length } = this;
    // `stream1` stores neither entries-added, entries-read nor the highest deleted id. A server derives
    // them correctly only for a stream without groups that has never lost an entry.
    const needsCounters =
      groups.size > 0 || entriesAdded !== BigInt(length) || deletedIdMax.some(Boolean);
    if (needsCounters && this.encoding === 'stream1') this.encoding = 'stream2';
    this.emitListpack();
    emit(...[length, ...lastId].map(encodeInteger));
    if (this.encoding !== 'stream1')
      emit(...[...this.firstId, ...deletedIdMax, entriesAdded].map(encodeInteger));
    emit(encodeInteger(groups.size));
    for (const group of groups.values()) this.emitGroup(group, entriesAdded);
    this.isComplete = true;
  }

  private emitGroup({ head, entriesRead, pending, consumers }: Group, entriesAdded: bigint): void {
    const { emit } = this;
    // Newer servers refuse a group that has read more entries than were added. Up to version 0.4.0,
    // XSETID could leave such a group behind.
    emit(...head, encodeInteger(entriesRead > entriesAdded ? entriesAdded : entriesRead));
    emit(...pending.finish(), encodeInteger(consumers.size));
    for (const [name, { seenMs, activeMs, pendingIds }] of consumers) {
      emit(encodeString(Buffer.from(name, 'latin1')), encodeTime(seenMs));
      if (this.encoding === 'stream3') emit(encodeTime(activeMs));
      emit(...pendingIds.finish());
    }
  }
}

function parseId(text: Buffer | undefined): Id {
  const [ms = 0n, sequence = 0n] = String(text).split('-').map(BigInt);
  return [ms, sequence];
}

function encodeBinaryId([ms, sequence]: Id): Buffer {
  const bytes = Buffer.alloc(16);
  bytes.writeBigUInt64BE(ms);
  bytes.writeBigUInt64BE(sequence, 8);
  return bytes;
}

const parseCounter = (text: Buffer | undefined): bigint => BigInt(String(text));
