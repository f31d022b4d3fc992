/**
 * Decodes a stream into *rows*, each of which holds the arguments of one XRESTORE, Quorate's command for
 * rebuilding a stream. The entries come first, then each group with its consumers and pending entries, and last
 * the stream's metadata. RDB stores entries in listpacks, each preceded by the base id of its entries:
 *
 *   listpack   live-count deleted-count field-count field... 0  entry...
 *   entry      flags ms-difference sequence-difference (value... | field-count (field value)...) item-count
 *
 * A *revision* is the N of Redis' RDB_TYPE_STREAM_LISTPACKS_N. Revision 2 adds the counters for a group's lag,
 * 3 the active times of consumers, 4 the records of idempotent producers, and 5 the entries released by XNACK.
 */
import { noBytes } from '../runtime/bytes.js';
import { EntryFlag, KeyRejected, RdbError, toBytes, type Element } from './format.js';
import { readListpack, takeBytes, takeInteger, type PackedItems } from './packed-lists.js';
import type { ScalarReader } from './scalar-reader.js';

/**
 * The size of a binary entry id. It consists of two big-endian integers, so ids can be compared
 * bytewise.
 */
const idBytes = 16;
/** An entry is decoded without yielding, so its size needs a limit. XADD accepts far fewer fields. */
const entryFieldsMax = 50_000;

const buildRow = (...words: Parameters<typeof toBytes>[0][]): Element => words.map(toBytes);

function requireIntact(isIntact: boolean, part: string): void {
  if (!isIntact) throw new RdbError(`${part} of a stream are damaged`);
}

export async function* readStream(reader: ScalarReader, revision: number): AsyncGenerator<Element> {
  let [entryCount, firstId] = [0, ''];
  for (let left = await reader.readCount(); left > 0; left--) {
    const [baseId, listpack] = [await reader.readString(), await reader.readString()];
    await reader.hooks.chargeBytes(0);
    if (reader.unsupported !== undefined) continue;
    for (const { row, isDeleted } of readEntriesIfSupported(reader, baseId, listpack)) {
      if (isDeleted) await reader.hooks.chargeBytes(row.length * idBytes);
      else {
        if (entryCount++ === 0) firstId = String(row[1]);
        yield row;
      }
    }
  }
  const [length, lastId] = [await reader.readCount(), await readId(reader)];
  requireIntact(length === entryCount || reader.unsupported !== undefined, 'the entries');
  // The id of the stream's first entry is skipped, because the entries already contain it.
  if (revision >= 2) await readId(reader);
  const deletedIdMax = revision >= 2 ? await readId(reader) : '0-0';
  const entriesAdded = revision >= 2 ? await reader.readInteger() : length;
  for (let left = await reader.readCount(); left > 0; left--)
    yield* readGroup(reader, revision, { length, firstId, lastId });
  if (revision >= 4) await skipProducers(reader);
  yield buildRow('HEAD', lastId, entriesAdded, deletedIdMax);
}

async function readId(reader: ScalarReader): Promise<string> {
  return `${await reader.readInteger()}-${await reader.readInteger()}`;
}

function* readEntriesIfSupported(
  reader: ScalarReader,
  baseId: Buffer,
  listpack: Buffer,
): ReturnType<typeof readEntries> {
  try {
    yield* readEntries(baseId, readListpack(listpack));
  } catch (error) {
    if (!(error instanceof KeyRejected)) throw error;
    reader.unsupported = error;
  }
}

function* readEntries(
  baseId: Buffer,
  items: PackedItems,
): Generator<{ readonly row: Element; readonly isDeleted: boolean }> {
  requireIntact(baseId.length === idBytes, 'the ids');
  const takeFields = (stringsPerField: number): Buffer[] => {
    const count = Number(takeInteger(items));
    requireIntact(count > 0, 'the entries');
    if (count > entryFieldsMax) throw new KeyRejected('too large', `an entry has ${count} fields`);
    return Array.from({ length: count * stringsPerField }, () => takeBytes(items));
  };
  const takeIdPart = (offset: number): bigint =>
    BigInt.asUintN(64, baseId.readBigUInt64BE(offset) + takeInteger(items));
  const count = takeInteger(items) + takeInteger(items);
  const commonFields = takeFields(1);
  takeInteger(items);
  for (let left = count; left > 0n; left--) {
    const flags = Number(takeInteger(items));
    const head = buildRow('ENTRY', `${takeIdPart(0)}-${takeIdPart(8)}`);
    const fields =
      flags & EntryFlag.sameFields
        ? commonFields.flatMap((field) => [field, takeBytes(items)])
        : takeFields(2);
    takeInteger(items);
    yield { row: head.concat(fields), isDeleted: (flags & EntryFlag.deleted) !== 0 };
  }
  requireIntact(items.next().done === true, 'the entries');
}

interface StreamExtent {
  readonly length: number;
  readonly firstId: string;
  readonly lastId: string;
}

/**
 * Revision 1 does not store how many entries a group has read. Like Redis, this derives the number if the
 * group is at either end of the stream, and otherwise returns -1 for unknown.
 */
function deriveEntriesRead(deliveredId: string, { length, firstId, lastId }: StreamExtent): number {
  if (length === 0 || deliveredId === lastId) return length;
  if (deliveredId === firstId) return 1;
  const toNumber = (id: string): bigint =>
    id.split('-').reduce((high, low) => (high << 64n) + BigInt(low), 0n);
  return toNumber(deliveredId) < toNumber(firstId) ? 0 : -1;
}

async function* readGroup(
  reader: ScalarReader,
  revision: number,
  extent: StreamExtent,
): AsyncGenerator<Element> {
  const { input } = reader;
  const [group, deliveredId] = [await reader.readString(), await readId(reader)];
  const entriesRead =
    revision >= 2
      ? BigInt.asIntN(64, BigInt(await reader.readInteger()))
      : deriveEntriesRead(deliveredId, extent);
  yield buildRow('GROUP', group, deliveredId, entriesRead);
  const pending = new PendingTable();
  await reader.readEach(async () => {
    pending.add(
      await input.readBytes(idBytes),
      await reader.readTime(),
      await reader.readInteger(),
    );
  });
  const readOwnedIds = (consumer: Buffer): Promise<void> =>
    reader.readEach(async () => {
      pending.assignOwner(await input.readBytes(idBytes), consumer);
    });
  for (let left = await reader.readCount(); left > 0; left--) {
    const [consumer, seenMs] = [Buffer.from(await reader.readString()), await reader.readTime()];
    const activeMs = revision >= 3 ? [await reader.readTime()] : [];
    yield buildRow('CONSUMER', group, consumer, seenMs, ...activeMs);
    await readOwnedIds(consumer);
  }
  // An entry that XNACK has released has no owner. Like Redis, we list it under an empty consumer
  // name.
  if (revision >= 5) await readOwnedIds(noBytes);
  yield* pending.listRows(group);
}

/** Skips the settings, records and counters with which XADD IDMP recognises a repeated entry. */
async function skipProducers(reader: ScalarReader): Promise<void> {
  await reader.skipIntegers(2);
  await reader.readEach(async () => {
    reader.hooks.onOmission('the records of XADD IDMP');
    await reader.readString();
    await reader.readEach(async () => [await reader.readString(), await readId(reader)]);
  });
  await reader.skipIntegers(2);
}

/** In a record of a PendingTable, the delivery time follows the id. */
const timeOffset = 16;
/** The delivery count follows the delivery time. */
const countOffset = 24;
/** A record of a PendingTable has the id, the delivery time and the delivery count. */
const recordBytes = 32;

/**
 * Holds a group's pending entries until their owners are known, because the file lists the consumers
 * after the entries. A group can have millions of pending entries, so they are kept as fixed-size
 * records in one buffer, sorted by id.
 */
class PendingTable {
  private records = noBytes;
  private readonly owners: (Buffer | undefined)[] = [];

  add(id: Buffer, deliveredMs: number, deliveryCount: number | bigint): void {
    const index = this.owners.push(undefined) - 1;
    requireIntact(index === 0 || this.compareId(id, index - 1) > 0, 'the pending entries');
    const at = index * recordBytes;
    if (at === this.records.length) this.records = Buffer.concat([this.records], 2 * at + 1024);
    id.copy(this.records, at);
    this.records.writeDoubleBE(deliveredMs, at + timeOffset);
    this.records.writeBigUInt64BE(BigInt(deliveryCount), at + countOffset);
  }

  assignOwner(id: Buffer, consumer: Buffer): void {
    let [low, high] = [0, this.owners.length];
    while (low < high) {
      const middle = (low + high) >>> 1;
      if (this.compareId(id, middle) > 0) low = middle + 1;
      else high = middle;
    }
    const isListed = low < this.owners.length && this.compareId(id, low) === 0;
    requireIntact(isListed && this.owners[low] === undefined, 'the pending entries');
    this.owners[low] = consumer;
  }

  *listRows(group: Buffer): Generator<Element> {
    for (const [index, owner] of this.owners.entries()) {
      requireIntact(owner !== undefined, 'the pending entries');
      const record = this.records.subarray(index * recordBytes);
      const id = `${record.readBigUInt64BE()}-${record.readBigUInt64BE(8)}`;
      const count = record.readBigUInt64BE(countOffset);
      yield buildRow('PENDING', group, id, owner ?? '', count, record.readDoubleBE(timeOffset));
    }
  }

  private compareId(id: Buffer, index: number): number {
    return id.compare(this.records, index * recordBytes, index * recordBytes + idBytes);
  }
}
