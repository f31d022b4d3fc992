/**
 * The Redis stream type: a log of entries with increasing ids, and the groups that consume it.
 *
 * One commit can delete only a limited number of records, so removal is lazy. For example, a trim of
 * a million entries only moves the first id and marks their range as *garbage*. This and later
 * writes each delete a part of the garbage, and no read sees it in between.
 */
import { KiB } from '../../../runtime/bytes.js';
import type { CollectionMetadata, CollectionValue, ElementChange } from '../collection-value.js';
import { damageError, requireCount } from '../damage.js';
import { PackedReader } from '../packed.js';
import type { CleanupBudget, StoredElement, StoredElements } from '../stored-elements.js';
import { bytesPerUnit, cheapStepUnits, type WorkMeter } from '../work-meter.js';
import { ConsumerGroup } from './consumer-group.js';
import {
  decodeGroup,
  decodeHead,
  decodeIndexKey,
  decodePending,
  decodeStrings,
  encodeHead,
  encodeStrings,
  entryPrefix,
  groupNamePrefix,
  groupPrefix,
  toIdKey,
  toIdRange,
  toPrefixRange,
  type KeyRange,
  type StreamHead,
} from './stream-codec.js';
import { decodeId, streamIdMax, type StreamId } from './stream-id.js';
import { StreamRecords, type ScanOptions } from './stream-records.js';

export interface StreamEntry {
  readonly id: StreamId;
  /** The field names and their values, alternating. */
  readonly fields: readonly Buffer[];
}

/** Selects the entries from `first` through `last`. */
export interface EntryQuery {
  readonly first?: StreamId;
  readonly last?: StreamId;
  readonly reverse?: boolean;
  readonly count?: number;
  /** The selection ends with the entry that takes its size over this limit. */
  readonly bytesMax?: number;
}

/** Writes delete this many records of garbage for each entry that they add or trim. */
const sweptPerEntry = 2;
/** XADD sweeps once in this many calls, because one engine read then serves them all. */
const appendsPerSweep = 50;
/** Sweeping stops at this many changed records, to leave room for the rest of the transaction. */
const changesWhileSweepingMax = 5000;
/** In a rewrite, an entry counts as one more record for each this many bytes. */
const rewrittenBytesPerRecord = 512;
/** Approximate trimming removes blocks of up to this many entries. */
const blockLengthMax = 100;
/** A block of large entries has only as many as fit into this size, but at least one. */
const blockBytesMax = 4 * KiB;
/** A record takes about this much more than an entry in a block of Redis, which compresses ids. */
const recordOverheadBytes = 16;

const noRange: KeyRange = { from: Buffer.alloc(0), to: Buffer.alloc(0) };

export class StreamValue implements CollectionValue {
  readonly type = 'stream';
  readonly first = 0;
  /** A new stream counts as changed, because it exists even without entries. */
  changes = 1;
  records = new StreamRecords();
  head: StreamHead = {
    length: 0,
    firstId: 0n,
    lastId: 0n,
    deletedIdMax: 0n,
    entriesAdded: 0n,
    groupCount: 0,
    generation: 0,
    lastNumber: 0,
    garbage: [],
  };

  static open(metadata: CollectionMetadata): StreamValue {
    if (metadata.streamHead === undefined) throw new RangeError('a stream without a head');
    const stream = new StreamValue();
    stream.records = new StreamRecords(metadata);
    stream.head = decodeHead(metadata.streamHead);
    return stream;
  }

  /** Decodes the result of `encode`. Throws RangeError if it is malformed or out of order. */
  static decode(bytes: Uint8Array): StreamValue {
    const stream = new StreamValue();
    Array.from(stream.unpack(bytes));
    return stream;
  }

  /** Fills a new stream step by step, as `decode` does, and yields its size after each record. */
  *unpack(bytes: Uint8Array): Generator<number> {
    const reader = new PackedReader(bytes);
    this.head = decodeHead(reader.readElement());
    for (let previous: Buffer = Buffer.alloc(0); !reader.isDone;) {
      const key = reader.readElement();
      if (key.compare(previous) <= 0) throw new RangeError('stream records are out of order');
      this.records.replace(key, undefined, reader.readElement());
      previous = key;
      yield this.size;
    }
  }

  get work(): WorkMeter {
    return this.records.work;
  }

  set work(work: WorkMeter) {
    this.records.work = work;
  }

  /** The number of records, including those of groups and garbage. `head.length` counts entries. */
  get size(): number {
    return this.records.count;
  }

  get byteLength(): number {
    return this.records.byteLength;
  }

  get stored(): StoredElements | undefined {
    return this.records.stored;
  }

  encode(): Buffer {
    return encodeStrings([...this.listPackedStrings()]);
  }

  /** Lists the parts of the packed encoding. Valid only if `stored` is undefined. */
  *listPackedStrings(): Generator<Buffer> {
    yield this.encodeStreamHead();
    for (const { id, content } of this.elementChanges())
      if (content !== undefined) yield* [id, content];
  }

  encodeStreamHead(): Buffer {
    return encodeHead(this.head);
  }

  elementChanges(): Iterable<ElementChange> {
    return this.records.listChanges();
  }

  /** Changes fields of the head. Every change of a record must also call this. */
  update(fields: Partial<StreamHead> = {}): void {
    Object.assign(this.head, fields);
    this.changes++;
  }

  // ---- entries

  /** Adds an entry, whose id must be above the last id. */
  async append({ id, fields }: StreamEntry): Promise<void> {
    this.requireFirstId();
    const content = encodeStrings(fields);
    if (this.work.charge(1 + fields.length * cheapStepUnits + content.length / bytesPerUnit))
      await this.work.pause();
    const { length, firstId, entriesAdded, garbage } = this.head;
    this.records.replace(this.toEntryKey(id), undefined, content);
    this.update({
      length: length + 1,
      firstId: length === 0 ? id : firstId,
      lastId: id,
      entriesAdded: BigInt.asIntN(64, entriesAdded + 1n),
    });
    if (garbage.length > 0 && entriesAdded % BigInt(appendsPerSweep) === 0n)
      await this.sweep(sweptPerEntry * appendsPerSweep);
  }

  async select(query: EntryQuery): Promise<StreamEntry[]> {
    const { first = 0n, last = streamIdMax, reverse, count = Infinity } = query;
    const entries: StreamEntry[] = [];
    if (count <= 0) return entries;
    let bytesLeft = query.bytesMax ?? Infinity;
    for await (const record of this.scanEntries(first, last, { reverse, expected: count })) {
      this.records.charge(record);
      const entry = this.decodeEntry(decodeId(record.id), record.content);
      bytesLeft -= measureEntry(entry);
      if (entries.push(entry) >= count || bytesLeft <= 0) break;
    }
    return entries;
  }

  /** Yields up to `count` entries in pages, which do not count against the job's read limit. */
  async *iterate(query: Omit<EntryQuery, 'bytesMax'>): AsyncGenerator<readonly StreamEntry[]> {
    const { first = 0n, last = streamIdMax, reverse, count = Infinity } = query;
    const range = this.findEntryRange(first, last);
    let left = count;
    for await (const records of this.records.scanPages(range, { reverse, expected: count })) {
      const entries: StreamEntry[] = [];
      for (const { id, content } of records) {
        entries.push(this.decodeEntry(decodeId(id), content));
        if (--left === 0) break;
        // Entries may have many fields, so a page ends whenever the job is due to yield.
        if (!this.work.charge()) continue;
        yield entries.splice(0);
        await this.work.yieldIfDue();
      }
      yield entries;
      if (left === 0) return;
    }
  }

  async findEntry(id: StreamId): Promise<StreamEntry | undefined> {
    if (id < this.head.firstId) return undefined;
    const content = await this.records.get(this.toEntryKey(id));
    return content && this.decodeEntry(id, content);
  }

  private decodeEntry(id: StreamId, content: Buffer): StreamEntry {
    const fields = decodeStrings(content);
    this.work.charge(fields.length * cheapStepUnits);
    return { id, fields };
  }

  /** Works like `findEntry`, but does not count the entry against the job's read limit. */
  async hasEntry(id: StreamId): Promise<boolean> {
    return (await this.findNthId(1, id, id)) !== undefined;
  }

  /** Returns the id of the newest entry that still exists. */
  findTopId(): Promise<StreamId | undefined> {
    return this.findNthId(-1);
  }

  /** Deletes an entry and returns whether it existed. */
  async delete(id: StreamId): Promise<boolean> {
    const { length, firstId, deletedIdMax } = this.head;
    const { value: record } = await this.scanEntries(id, id, { expected: 1 }).next();
    if (record === undefined) return false;
    this.requireFirstId();
    this.records.replace(record.id, record.content, undefined);
    // The next entry is read before the length changes, because a stream of length 0 hides its records.
    const nextId = id === firstId ? await this.findNextId(id) : firstId;
    if (length === 1 && nextId !== undefined) throw this.uncountedEntriesError();
    this.update({ length: length - 1, deletedIdMax: id > deletedIdMax ? id : deletedIdMax });
    if (id === firstId) this.setFirstId(nextId);
    return true;
  }

  private async findNextId(id: StreamId): Promise<StreamId | undefined> {
    const following = this.scanEntries(id + 1n, streamIdMax, { expected: 1, readsAhead: true });
    const { value: next } = await following.next();
    return next === undefined ? undefined : decodeId(next.id);
  }

  private uncountedEntriesError(): Error {
    return damageError(this.stored, 'it has more entries than it counts');
  }

  /** Counts the entries whose id is below `id`, up to `countMax`. */
  async countBelow(id: StreamId, countMax: number): Promise<number> {
    const { length, lastId } = this.head;
    if (id > lastId) return Math.min(length, countMax);
    const count = await this.countShorterSide(id, countMax);
    // A trim by the whole length discards every record, so no entry may remain at or above `id`.
    const isTooMany =
      count > length || (count === length && (await this.findNextId(id - 1n)) !== undefined);
    if (isTooMany || count < 0) throw this.uncountedEntriesError();
    return count;
  }

  private async countShorterSide(id: StreamId, countMax: number): Promise<number> {
    const { length, lastId } = this.head;
    const below = this.scanEntries(0n, id - 1n, { expected: blockLengthMax });
    const others = this.scanEntries(id, lastId);
    const shortCountMax = this.work.thresholds.streamShortCountMax;
    // A long count also runs over the other entries, and ends with the shorter side.
    for (let count = 0; count < countMax; count++) {
      if ((await below.next()).done === true) return count;
      if (count >= shortCountMax && (await others.next()).done === true)
        return Math.min(length - (count - shortCountMax), countMax);
    }
    return countMax;
  }

  /** Rounds the number of entries to trim down, so that the trim ends where a block ends. */
  roundToBlocks(count: number): number {
    const { length, entriesAdded } = this.head;
    if (count === 0 || count === length) return count;
    const entryBytes = Math.max(1, this.byteLength / this.size - recordOverheadBytes);
    const fitting = Math.max(1, Math.floor(blockBytesMax / entryBytes));
    const end = BigInt.asUintN(64, entriesAdded - BigInt(length - count));
    return Math.max(0, count - Number(end % BigInt(Math.min(blockLengthMax, fitting))));
  }

  /** Removes the oldest `count` entries. */
  async trim(count: number): Promise<void> {
    const { length, firstId, lastId, generation } = this.head;
    if (count === 0) return;
    this.requireFirstId();
    const left = length - count;
    const newFirstId =
      left === 0 ? undefined : await this.findNthId(count < left ? count + 1 : -left);
    const end = newFirstId === undefined ? lastId : newFirstId - 1n;
    this.update({ length: left });
    this.setFirstId(newFirstId);
    const swept = Math.min(this.sweptRecordsMax, sweptPerEntry * count);
    await this.discard(toIdRange(entryPrefix(generation), firstId, end), swept);
  }

  /** An emptied stream begins a new generation, so that no later entry lies within its garbage. */
  private setFirstId(firstId: StreamId | undefined): void {
    const number = this.head.lastNumber + 1;
    if (firstId !== undefined) this.update({ firstId });
    else {
      requireCount(this.stored, 'remaining entries', this.head.length, 0);
      this.update({ firstId: 0n, generation: number, lastNumber: number });
    }
  }

  /** Throws KvError for a head that counts entries, although it says that the stream was emptied. */
  private requireFirstId(): void {
    if (this.head.length > 0 && this.head.firstId === 0n)
      throw damageError(this.stored, 'it counts entries, but has no first id');
  }

  /**
   * Returns the id of the nth entry of a range, counted from 1, or from the end if negative. Throws
   * KvError if it has read the whole stream, and that contradicts the length.
   */
  async findNthId(nth: number, first = 0n, last = streamIdMax): Promise<StreamId | undefined> {
    let left = Math.abs(nth);
    for await (const { id } of this.scanEntries(first, last, { reverse: nth < 0, expected: left }))
      if (--left === 0) return decodeId(id);
    if (first === 0n && last === streamIdMax)
      requireCount(this.stored, 'entries', this.head.length, Math.abs(nth) - left);
    return undefined;
  }

  /** Yields the ids of the entries through `last`. The caller may delete those that it has received. */
  async *scanIds(last: StreamId): AsyncGenerator<StreamId, void> {
    for await (const { id } of this.scanEntries(0n, last)) yield decodeId(id);
  }

  /** Scans only between the stream's first and last id, to skip garbage and the engine's tombstones. */
  private scanEntries(
    first: StreamId,
    last: StreamId,
    options?: ScanOptions,
  ): AsyncGenerator<StoredElement, void> {
    return this.records.scan(this.findEntryRange(first, last), options);
  }

  private findEntryRange(first: StreamId, last: StreamId): KeyRange {
    const { length, firstId, lastId, generation } = this.head;
    const [from, to] = [first > firstId ? first : firstId, last < lastId ? last : lastId];
    return length > 0 && from <= to ? toIdRange(entryPrefix(generation), from, to) : noRange;
  }

  private toEntryKey(id: StreamId): Buffer {
    return toIdKey(entryPrefix(this.head.generation), id);
  }

  // ---- groups

  async findGroup(name: Buffer): Promise<ConsumerGroup | undefined> {
    const content = await this.records.get(Buffer.concat([groupNamePrefix, name]));
    return content && new ConsumerGroup(this, name, decodeGroup(content));
  }

  /** Lists the groups, ordered by name. */
  async listGroups(): Promise<ConsumerGroup[]> {
    const groups: ConsumerGroup[] = [];
    if (this.head.groupCount === 0) return groups;
    for await (const record of this.records.scan(toPrefixRange(groupNamePrefix))) {
      this.records.charge(record);
      const name = record.id.subarray(groupNamePrefix.length);
      groups.push(new ConsumerGroup(this, name, decodeGroup(record.content)));
    }
    requireCount(this.stored, 'groups', this.head.groupCount, groups.length);
    return groups;
  }

  /** Creates a group, which must not exist yet. */
  async createGroup(
    name: Buffer,
    lastDeliveredId: StreamId,
    entriesRead: bigint,
  ): Promise<ConsumerGroup> {
    const number = this.head.lastNumber + 1;
    this.update({ lastNumber: number, groupCount: this.head.groupCount + 1 });
    const counts = { consumerCount: 0, pendingCount: 0, firstPendingId: 0n };
    const group = new ConsumerGroup(this, name, {
      number,
      lastDeliveredId,
      entriesRead,
      ...counts,
    });
    await group.save();
    return group;
  }

  async destroyGroup({ name, state }: ConsumerGroup): Promise<void> {
    await this.records.set(Buffer.concat([groupNamePrefix, name]), undefined);
    this.update({ groupCount: this.head.groupCount - 1 });
    await this.discard(toPrefixRange(groupPrefix(state.number)));
  }

  // ---- garbage

  /**
   * Marks a range as garbage and starts to delete it. The stream may be rewritten, so its
   * `ConsumerGroup` objects must not be used afterwards.
   */
  async discard(range: KeyRange, sweptMax = this.sweptRecordsMax): Promise<void> {
    const { garbage } = this.head;
    // Successive trims extend one range, which keeps the head small.
    const prefix = entryPrefix(this.head.generation);
    const isTrimmed = ({ from }: KeyRange): boolean =>
      prefix.equals(from.subarray(0, prefix.length));
    const earlier = isTrimmed(range) ? garbage.find(isTrimmed) : undefined;
    const merged = { from: (earlier ?? range).from, to: range.to };
    this.update({ garbage: [...garbage.filter((each) => each !== earlier), merged] });
    await this.sweep(sweptMax);
    if (this.head.garbage.length === 0 || !(await this.reserveRewrite())) return;
    // The copy gets a new collection id, so the garbage collector deletes all the old records.
    const { head, records } = await this.copy();
    [this.head, this.records] = [head, records];
  }

  /** Deletes up to `recordsMax` records of garbage. */
  async sweep(recordsMax = this.sweptRecordsMax): Promise<void> {
    const budget = this.cleanupBudget;
    const room = this.stored ? changesWhileSweepingMax - this.records.changeCount : Infinity;
    const allowed = Math.min(recordsMax, room, budget.records);
    let left = allowed;
    for (
      let [range] = this.head.garbage;
      range !== undefined && left > 0;
      [range] = this.head.garbage
    ) {
      const remaining = this.head.garbage.slice(1);
      for await (const { id, content } of this.records.scan(range, { expected: left })) {
        if (left <= 0) {
          remaining.unshift({ from: id, to: range.to });
          break;
        }
        this.records.replace(id, content, undefined);
        left--;
        // The pending entry of a deleted consumer goes with its index record, unless it has been
        // delivered to another consumer since.
        const index = decodeIndexKey(id);
        const pending = index && (await this.records.get(index.pendingKey));
        if (!pending || decodePending(0n, pending).consumerNumber !== index.consumerNumber)
          continue;
        this.records.replace(index.pendingKey, pending, undefined);
        left--;
      }
      this.update({ garbage: remaining });
    }
    budget.records -= allowed - left;
  }

  /** Returns whether the stream without its garbage is small enough to rewrite, and pays for that. */
  private async reserveRewrite(): Promise<boolean> {
    const budget = this.cleanupBudget;
    const costMax = Math.min(this.work.thresholds.streamRewrittenRecordsMax, budget.records);
    let cost = this.head.length + this.head.groupCount;
    if (cost > costMax) return false;
    for (const { state } of await this.listGroups())
      cost += state.consumerCount + 2 * state.pendingCount;
    for await (const { content } of this.scanEntries(0n, streamIdMax)) {
      cost += Math.floor(content.length / rewrittenBytesPerRecord);
      if (cost > costMax) break;
    }
    if (cost <= costMax) budget.records -= cost;
    return cost <= costMax;
  }

  private get sweptRecordsMax(): number {
    return this.work.thresholds.streamSweptRecordsMax;
  }

  /** A stream that is only in memory has no limit, because its cleanup makes the commit smaller. */
  private get cleanupBudget(): CleanupBudget {
    return this.stored?.cleanup ?? { records: Infinity };
  }

  /**
   * Builds a copy in memory, without garbage. Equal streams give equal copies, byte for byte. Rejects
   * with KvError if the stream is too large or damaged.
   */
  async copy(): Promise<StreamValue> {
    const copy = new StreamValue();
    copy.work = this.work;
    for (const entry of await this.select({})) await copy.append(entry);
    requireCount(this.stored, 'entries', this.head.length, copy.head.length);
    const { lastId, deletedIdMax, entriesAdded } = this.head;
    copy.update({ lastId, deletedIdMax, entriesAdded });
    for (const group of await this.listGroups()) {
      const { lastDeliveredId, entriesRead } = group.state;
      const target = await copy.createGroup(group.name, lastDeliveredId, entriesRead);
      for (const consumer of await group.listConsumers()) {
        await target.touchConsumer(consumer.name, consumer.seenMs, consumer.activeMs);
        for await (const pending of group.scanPending({ consumer })) await target.assign(pending);
      }
      const [{ state }, copied] = [group, target.state];
      requireCount(this.stored, 'consumers in a group', state.consumerCount, copied.consumerCount);
      requireCount(
        this.stored,
        'pending entries in a group',
        state.pendingCount,
        copied.pendingCount,
      );
    }
    return copy;
  }
}

/** Estimates the size of an entry in a reply, including the framing of its id and fields. */
export function measureEntry({ fields }: StreamEntry): number {
  return fields.reduce((sum, { length }) => sum + length + 8, 48);
}
