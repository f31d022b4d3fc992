/**
 * A consumer group of a stream, with its consumers and its pending entries list (PEL).
 *
 * Invariant: a pending entry has exactly one owner, in whose index it appears, and it is counted by
 * that owner and by the group. For example, XCLAIM moves the index record and changes both owners'
 * counts in one commit.
 */
import { noBytes } from '../../../runtime/bytes.js';
import { damageError, requireCount } from '../damage.js';
import {
  consumerPrefix,
  decodeConsumer,
  decodePending,
  encodeConsumer,
  encodeGroup,
  encodePending,
  groupNamePrefix,
  indexPrefix,
  isGarbage,
  pendingPrefix,
  toIdKey,
  toIdRange,
  toPrefixRange,
  type Consumer,
  type GroupState,
  type KeyRange,
  type PendingEntry,
  type PendingSummary,
  type StreamHead,
} from './stream-codec.js';
import { decodeId, streamIdMax, type StreamId } from './stream-id.js';
import type { ScanOptions, StreamRecords } from './stream-records.js';

/** What a group needs of its stream. */
interface GroupHost {
  readonly head: StreamHead;
  readonly records: StreamRecords;
  update(fields?: Partial<StreamHead>): void;
  discard(range: KeyRange): Promise<void>;
}

/** Selects the pending entries from `first` through `last`, of one consumer or of all. */
export interface PendingQuery extends ScanOptions {
  readonly first?: StreamId;
  readonly last?: StreamId;
  readonly consumer?: Consumer | undefined;
  /** True if the job is likely to need the following entries too. */
  readonly readsAhead?: boolean;
}

/** The value of `entriesRead` if deletions or an arbitrary position make it impossible to know. */
export const unknownCount = -1n;

export class ConsumerGroup {
  readonly name: Buffer;
  readonly state: GroupState;
  private readonly stream: GroupHost;

  constructor(stream: GroupHost, name: Buffer, state: GroupState) {
    this.stream = stream;
    this.name = name;
    this.state = state;
  }

  /** Writes `state` to the group's record. */
  async save(): Promise<void> {
    const key = Buffer.concat([groupNamePrefix, this.name]);
    await this.stream.records.set(key, encodeGroup(this.state));
    this.stream.update();
  }

  /** The number of entries that the group has yet to read, or undefined if that is unknown. */
  get lag(): bigint | undefined {
    const { head } = this.stream;
    const { entriesRead, lastDeliveredId } = this.state;
    if (head.entriesAdded === 0n || head.length === 0) return 0n;
    // A group that is behind the oldest entry has yet to read every entry of the stream.
    if (lastDeliveredId < head.firstId && !hasGapsFrom(head, 0n)) return BigInt(head.length);
    const isExact = entriesRead !== unknownCount && !hasGapsFrom(head, lastDeliveredId);
    const read = isExact ? entriesRead : countAddedThrough(head, lastDeliveredId);
    return read === unknownCount ? undefined : BigInt.asIntN(64, head.entriesAdded - read);
  }

  /** Moves the group past the next entry. The caller must `save` afterwards. */
  advanceTo(id: StreamId): void {
    const { state, stream } = this;
    // The count stays exact only if no entry after the last delivered one was trimmed or deleted.
    const isExact =
      state.entriesRead !== unknownCount &&
      state.lastDeliveredId >= stream.head.firstId &&
      !hasGapsFrom(stream.head, state.lastDeliveredId);
    state.entriesRead = isExact ? state.entriesRead + 1n : countAddedThrough(stream.head, id);
    state.lastDeliveredId = id;
  }

  // ---- consumers

  async findConsumer(name: Buffer): Promise<Consumer | undefined> {
    const content = await this.stream.records.get(this.toConsumerKey(name));
    return content && decodeConsumer(name, content);
  }

  /** Lists the consumers, ordered by name. */
  async listConsumers(): Promise<Consumer[]> {
    const consumers: Consumer[] = [];
    const prefix = consumerPrefix(this.state.number);
    for await (const record of this.stream.records.scan(toPrefixRange(prefix))) {
      this.stream.records.charge(record);
      consumers.push(decodeConsumer(record.id.subarray(prefix.length), record.content));
    }
    return consumers;
  }

  /** Records when a consumer was last seen and last active, and creates it if it is new. */
  async touchConsumer(name: Buffer, seenMs: number, activeMs = seenMs): Promise<Consumer> {
    let consumer = await this.findConsumer(name);
    if (consumer === undefined) {
      const number = this.stream.head.lastNumber + 1;
      this.stream.update({ lastNumber: number });
      consumer = { name, number, seenMs, activeMs, pendingCount: 0, firstPendingId: 0n };
      this.state.consumerCount++;
      await this.save();
    }
    consumer.seenMs = seenMs;
    consumer.activeMs = activeMs;
    await this.saveConsumer(consumer);
    return consumer;
  }

  /** Deletes a consumer with its pending entries. This object must not be used afterwards. */
  async deleteConsumer(consumer: Consumer): Promise<void> {
    const { name, number, pendingCount, firstPendingId } = consumer;
    await this.stream.records.set(this.toConsumerKey(name), undefined);
    this.state.consumerCount--;
    this.state.pendingCount -= pendingCount;
    let first: StreamId | undefined;
    for await (const { id, consumerNumber } of this.scanPending({ expected: 1 })) {
      if (consumerNumber === number) continue;
      first = id;
      break;
    }
    this.setFirstPendingId(this.state, first);
    await this.save();
    const prefix = indexPrefix(this.state.number, number);
    if (pendingCount > 0) await this.stream.discard(toIdRange(prefix, firstPendingId, streamIdMax));
  }

  private async saveConsumer(consumer: Consumer): Promise<void> {
    await this.stream.records.set(this.toConsumerKey(consumer.name), encodeConsumer(consumer));
    this.stream.update();
  }

  private toConsumerKey(name: Buffer): Buffer {
    return Buffer.concat([consumerPrefix(this.state.number), name]);
  }

  // ---- pending entries

  async findPending(id: StreamId): Promise<PendingEntry | undefined> {
    const content = await this.stream.records.get(this.toPendingKey(id));
    return content && this.decodeIfOwned(id, content);
  }

  /** Yields pending entries in id order. The caller may change those that it has received. */
  async *scanPending(query: PendingQuery): AsyncGenerator<PendingEntry, void> {
    const { first = 0n, last = streamIdMax, consumer } = query;
    const { pendingCount, firstPendingId } = consumer ?? this.state;
    const from = first > firstPendingId ? first : firstPendingId;
    if (pendingCount === 0 || from > last) return;
    const { number } = this.state;
    const prefix = consumer ? indexPrefix(number, consumer.number) : pendingPrefix(number);
    for await (const record of this.stream.records.scan(toIdRange(prefix, from, last), query)) {
      const id = decodeId(record.id);
      const pending = consumer
        ? await this.findPending(id)
        : this.decodeIfOwned(id, record.content);
      if (pending !== undefined) yield pending;
    }
  }

  /** Lists up to `count` pending entries that `isWanted` accepts. */
  async listPending(
    query: PendingQuery,
    count: number,
    isWanted: (pending: PendingEntry) => boolean = () => true,
  ): Promise<PendingEntry[]> {
    const found: PendingEntry[] = [];
    if (count <= 0) return found;
    for await (const pending of this.scanPending({ ...query, expected: count })) {
      if (!isWanted(pending)) continue;
      this.stream.records.charge({ id: noBytes, content: pending.consumerName });
      if (found.push(pending) >= count) break;
    }
    return found;
  }

  /** Makes an entry pending for a consumer, which must exist, and takes it from any other owner. */
  async assign(delivery: Omit<PendingEntry, 'consumerNumber'>): Promise<void> {
    const { id, consumerName } = delivery;
    const { records } = this.stream;
    const [old, owner] = [await this.findPending(id), await this.requireConsumer(consumerName)];
    const consumerNumber = owner.number;
    await records.set(this.toPendingKey(id), encodePending({ ...delivery, consumerNumber }));
    this.stream.update();
    if (old?.consumerNumber === consumerNumber) return;
    if (old === undefined) {
      countPending(this.state, id);
      await this.save();
    } else await this.removeFromOwner(old);
    records.replace(this.toIndexKey(consumerNumber, id), undefined, noBytes);
    countPending(owner, id);
    await this.saveConsumer(owner);
  }

  /** Removes an entry from the pending entries, and returns whether it was one of them. */
  async acknowledge(id: StreamId): Promise<boolean> {
    const pending = await this.findPending(id);
    if (pending === undefined) return false;
    await this.stream.records.set(this.toPendingKey(id), undefined);
    await this.removeFromOwner(pending);
    await this.uncountPending(id, undefined);
    await this.save();
    return true;
  }

  private async removeFromOwner({ id, consumerName }: PendingEntry): Promise<void> {
    const owner = await this.requireConsumer(consumerName);
    this.stream.records.replace(this.toIndexKey(owner.number, id), noBytes, undefined);
    await this.uncountPending(id, owner);
    await this.saveConsumer(owner);
  }

  /** Updates the summary of a consumer, or of the group, after one of its entries was removed. */
  private async uncountPending(id: StreamId, consumer: Consumer | undefined): Promise<void> {
    const summary = consumer ?? this.state;
    summary.pendingCount--;
    if (id !== summary.firstPendingId) {
      if (summary.pendingCount > 0) return;
      throw damageError(this.stream.records.stored, 'it has more pending entries than it counts');
    }
    const { value: next } = await this.scanPending({
      first: id + 1n,
      consumer,
      expected: 1,
      readsAhead: true,
    }).next();
    this.setFirstPendingId(summary, next?.id);
  }

  /** Throws KvError if no pending entry was found, although the summary counts some. */
  private setFirstPendingId(summary: PendingSummary, id: StreamId | undefined): void {
    if (id === undefined)
      requireCount(this.stream.records.stored, 'other pending entries', summary.pendingCount, 0);
    summary.firstPendingId = id ?? 0n;
  }

  private async requireConsumer(name: Buffer): Promise<Consumer> {
    const consumer = await this.findConsumer(name);
    if (consumer === undefined)
      throw damageError(this.stream.records.stored, 'a pending entry has no consumer');
    return consumer;
  }

  /** Returns undefined for the entry of a deleted consumer, whose index is garbage. */
  private decodeIfOwned(id: StreamId, content: Buffer): PendingEntry | undefined {
    const { head } = this.stream;
    const pending = decodePending(id, content);
    if (head.garbage.length === 0) return pending;
    return isGarbage(head, this.toIndexKey(pending.consumerNumber, id)) ? undefined : pending;
  }

  private toPendingKey(id: StreamId): Buffer {
    return toIdKey(pendingPrefix(this.state.number), id);
  }

  private toIndexKey(consumerNumber: number, id: StreamId): Buffer {
    return toIdKey(indexPrefix(this.state.number, consumerNumber), id);
  }
}

export function countPending(summary: PendingSummary, id: StreamId): void {
  if (summary.pendingCount++ === 0 || id < summary.firstPendingId) summary.firstPendingId = id;
}

/** Returns whether XDEL may have removed an entry between `id` and the end of the stream. */
function hasGapsFrom({ length, firstId, deletedIdMax }: StreamHead, id: StreamId): boolean {
  return length > 0 && deletedIdMax >= firstId && deletedIdMax >= id;
}

/** Returns how many entries were ever added up to `id`, where the head alone tells that. */
function countAddedThrough(head: StreamHead, id: StreamId): bigint {
  const { length, firstId, lastId, entriesAdded } = head;
  if (entriesAdded === 0n || id === lastId || (length === 0 && id < lastId)) return entriesAdded;
  if (id > firstId || hasGapsFrom(head, 0n)) return unknownCount;
  return entriesAdded - BigInt(length) + (id === firstId ? 1n : 0n);
}
