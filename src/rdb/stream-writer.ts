/**
 * Encodes a stream as Redis 7.0 does (RDB_TYPE_STREAM_LISTPACKS_2), which `stream-reader.ts` describes. That
 * encoding lacks the active times of consumers. The next one has them, but Redis 7.0 could not load the file.
 */
import { KiB, noBytes } from '../bytes.js';
import { EntryFlag, type Element } from './format.js';
import { encodeListpack, type PackedItem } from './packed-lists.js';
import { encodeInteger, encodeString, encodeTime } from './scalar-writer.js';

type Id = readonly [ms: bigint, sequence: bigint];

interface Entry {
  readonly id: Id;
  readonly fields: readonly Buffer[];
}

interface Group {
  /** The encoded name, last delivered id and number of read entries. */
  readonly head: readonly Buffer[];
  /** The encoded pending entries, each of which starts with its binary id. */
  readonly pending: Buffer[];
  readonly consumers: Map<string, { readonly head: readonly Buffer[]; readonly pending: Buffer[] }>;
}

/** These are Redis' default limits for one listpack of a stream. */
const [listpackEntriesMax, listpackBytesMax] = [100, 4 * KiB];

/**
 * Writes a stream's entries as they arrive. Consumer groups are buffered, because the file stores them
 * after the stream's metadata, which arrives last, in the HEAD row.
 */
export class StreamWriter {
  listpackCount = 0;
  /** True once the HEAD row has arrived, which holds the stream's metadata and is its last row. */
  isComplete = false;
  private readonly emit: (...parts: readonly Buffer[]) => void;
  private readonly groups: Group[] = [];
  private entries: Entry[] = [];
  private entryBytes = 0;
  private length = 0;
  private firstId: Id = [0n, 0n];

  constructor(emit: StreamWriter['emit']) {
    this.emit = emit;
  }

  addRow(row: Element): void {
    const [kind, first, second, third] = row;
    if (String(kind) === 'ENTRY') this.addEntry({ id: parseId(first), fields: row.slice(2) });
    else if (String(kind) === 'HEAD') this.finish(parseId(first), second, parseId(third));
    else if (String(kind) === 'CONSUMER') this.getOrCreatePendingList(second, third);
    else if (String(kind) === 'PENDING') this.addPending(row.slice(2));
    else {
      const head = [
        encodeString(first),
        ...parseId(second).map(encodeInteger),
        encodeCounter(third),
      ];
      this.groups.push({ head, pending: [], consumers: new Map() });
    }
  }

  private addEntry(entry: Entry): void {
    if (this.length++ === 0) this.firstId = entry.id;
    this.entries.push(entry);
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

  /** Returns the pending entries of a consumer of the current group, and adds the consumer if it is new. */
  private getOrCreatePendingList(name = noBytes, seenMs = noBytes): Buffer[] {
    const consumers = this.groups.at(-1)?.consumers;
    const consumer = consumers?.get(name.toString('latin1')) ?? {
      head: [encodeString(name), encodeTime(Number(seenMs))],
      pending: [],
    };
    consumers?.set(name.toString('latin1'), consumer);
    return consumer.pending;
  }

  private addPending([id, consumer, count, timeMs]: Element): void {
    const parts = [encodeBinaryId(parseId(id)), encodeTime(Number(timeMs)), encodeCounter(count)];
    const encoded = Buffer.concat(parts);
    this.groups.at(-1)?.pending.push(encoded);
    this.getOrCreatePendingList(consumer, timeMs).push(encoded);
  }

  private finish(lastId: Id, entriesAdded: Buffer | undefined, deletedIdMax: Id): void {
    const { emit, groups } = this;
    this.emitListpack();
    emit(...[this.length, ...lastId, ...this.firstId, ...deletedIdMax].map(encodeInteger));
    emit(encodeCounter(entriesAdded), encodeInteger(groups.length));
    for (const { head, pending, consumers } of groups) {
      emit(...head, encodeInteger(pending.length));
      for (const entry of pending) emit(entry);
      emit(encodeInteger(consumers.size));
      for (const consumer of consumers.values()) {
        emit(...consumer.head, encodeInteger(consumer.pending.length));
        for (const entry of consumer.pending) emit(entry.subarray(0, 16));
      }
    }
    this.isComplete = true;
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

const encodeCounter = (text: Buffer | undefined): Buffer => encodeInteger(BigInt(String(text)));
