/**
 * Converts the records of a backup to the dump items that `quorate backup cat` prints and `quorate
 * kv load` reads.
 */
import { KeyKind } from '../../storage/index.js';
import { slotOf } from '../slots/slot.js';
import {
  getCollectionId,
  decodeValue,
  type StoredValue,
} from '../shard/apply/codecs/value-codec.js';
import { readElementCount } from '../shard/values/collections.js';
import { collectionIdBytes, decodeElement } from '../shard/values/element-codec.js';
import { decodeField } from '../shard/values/field-expiry/field-codec.js';
import { PackedReader } from '../shard/values/packed.js';
import { Unhealthy } from '../command-errors.js';
import { findAttachedKeys, type IsAttached } from './attached-keys.js';
import {
  addFieldExpiries,
  encodeBulkStrings,
  type DumpItem,
  type CollectionType,
} from './dump-item.js';
import type { BackupRepository } from './repository.js';
import { findHashSlot, type Manifest, type ManifestSlot } from './manifest.js';
import { decodeRecords, type BackupRecord } from './records.js';
import { SlotChainReader } from './slot-chain-reader.js';
import { StreamRecordConverter } from './stream-rows.js';
import { chunkBytes, decodeChunkId, readStringLength } from '../shard/values/string/chunk-codec.js';

/**
 * An element's key consists of the collection id, a 4-byte hash of the element's name, and the name
 * itself.
 */
const nameHashBytes = 4;
/**
 * A large collection continues on a new dump line once the elements of the current line reach this
 * size.
 */
const dumpLineBytes = 512 * 1024;
/**
 * `kv load` writes each line in one transaction, which may only have a limited number of
 * operations.
 */
const lineElementsMax = 1000;

/**
 * Yields the items of all keys that start with `prefix`, slot by slot. Keys that had expired at
 * backup time are skipped. So are leases and their keys, which a load would make permanent;
 * `onLeasedKey` is called for each of those keys.
 */
export async function* readDumpItems(
  repository: BackupRepository,
  manifest: Manifest,
  prefix: Uint8Array,
  onLeasedKey: () => void = () => undefined,
): AsyncGenerator<DumpItem> {
  const slots = manifest.slots.filter((each) => mayContainPrefix(each, prefix));
  const openReader = (wanted: readonly ManifestSlot[]): SlotChainReader =>
    new SlotChainReader(repository.store, manifest.packs, wanted);
  const mayHaveLeases = manifest.hasStreams === true;
  // A key's lease can be in any slot.
  const isAttached = mayHaveLeases
    ? await findAttachedKeys(openReader(manifest.slots).readAll(manifest.slots))
    : undefined;
  const reader = openReader(slots);
  for (const slot of slots) {
    const items = new SlotDumpConverter(prefix, slot.logTimeMs, { isAttached, onLeasedKey });
    for await (const block of reader.read(slot))
      for (const record of decodeRecords(block)) yield* items.convertRecord(record);
    items.finish();
  }
}

/**
 * Returns false if the slot cannot hold keys with this prefix. If the prefix contains a complete
 * hash tag, its keys can only be in that tag's hash slot, or be pinned from that slot.
 */
function mayContainPrefix(slot: ManifestSlot, prefix: Uint8Array): boolean {
  const hasTag = /^[^{]*\{[^}]+\}/.test(Buffer.from(prefix).toString('latin1'));
  return !hasTag || findHashSlot(slot) === slotOf(prefix);
}

interface CollectionInfo extends Pick<DumpItem, 'key' | 'expiresAtMs'> {
  readonly type: CollectionType;
}

interface IncompleteCollection {
  readonly parts: CollectionPartBuilder;
  readonly converter: ElementConverter;
  /** The number of element records that are missing. */
  left: number;
}

/** A large string, which is stored as several chunks, of which some have not been read yet. */
interface IncompleteString extends Required<Pick<DumpItem, 'key' | 'expiresAtMs'>> {
  readonly length: number;
  /** The buffer is allocated only when the first chunk is read, so that only one string is in memory at a time. */
  value?: Buffer;
  /** The number of chunks that are missing. */
  left: number;
}

interface LeasedKeys {
  readonly isAttached: IsAttached | undefined;
  readonly onLeasedKey: () => void;
}

interface ElementConverter {
  /** Converts a record, whose key is given without the collection id, to the strings of a dump. */
  convert(key: Buffer, content: Buffer): readonly Buffer[];
  /** Returns the strings that follow those of the last record. */
  finish(): readonly Buffer[];
}

/**
 * Converts the records of one slot to dump items. All value records come first, followed by the
 * elements of large collections, one collection after another.
 */
class SlotDumpConverter {
  private readonly keyPrefix: Uint8Array;
  private readonly backupTimeMs: number;
  private readonly leasedKeys: LeasedKeys;
  /** Large collections that are still incomplete, by collection id. */
  private readonly incompleteCollections = new Map<string, IncompleteCollection>();
  private readonly incompleteStrings = new Map<string, IncompleteString>();

  constructor(prefix: Uint8Array, logTimeMs: number, leasedKeys: LeasedKeys) {
    this.leasedKeys = leasedKeys;
    this.keyPrefix = prefix;
    this.backupTimeMs = logTimeMs;
  }

  *convertRecord({ kind, key, stored }: BackupRecord): Generator<DumpItem> {
    if (kind === KeyKind.value) yield* this.convertValue(key, decodeValue(stored));
    else if (kind === KeyKind.element) yield* this.convertElement(key, stored);
  }

  /**
   * Finishes the slot. Throws Unhealthy if a collection is incomplete, because some of its elements
   * are in another slot.
   */
  finish(): void {
    const collections = Array.from(
      this.incompleteCollections.values(),
      ({ parts }) => parts.collection,
    );
    for (const { key } of [...collections, ...this.incompleteStrings.values()])
      throw new Unhealthy(
        `'${Buffer.from(key).toString()}' was being moved to or from a pin when this backup was taken, and ` +
          'cannot be printed completely: use another backup, or restore this one into a new cluster',
      );
  }

  private *convertValue(key: Uint8Array, value: StoredValue): Generator<DumpItem> {
    const { type, expiresAtMs, bytes, revision, ordinal } = value;
    const matchesPrefix = Buffer.from(key.subarray(0, this.keyPrefix.byteLength)).equals(
      this.keyPrefix,
    );
    if (!matchesPrefix || (expiresAtMs > 0 && expiresAtMs <= this.backupTimeMs)) return;
    if (type === 'lease') return;
    if (this.leasedKeys.isAttached?.({ key, revision, ordinal }) === true) {
      this.leasedKeys.onLeasedKey();
      return;
    }
    if (type === undefined) {
      yield { key, value: bytes, expiresAtMs };
      return;
    }
    if (type === 'string') {
      const [length, left] = [readStringLength(bytes), readElementCount(bytes)];
      if (left === 0) yield { key, value: Buffer.alloc(length), expiresAtMs };
      else
        this.incompleteStrings.set(collectionIdToString(bytes), {
          key: Buffer.from(key),
          expiresAtMs,
          length,
          left,
        });
      return;
    }
    const parts = new CollectionPartBuilder({ key: Buffer.from(key), type, expiresAtMs });
    const collectionId = getCollectionId(value);
    if (collectionId !== undefined) {
      const converter = createElementConverter(type, bytes);
      const collection = { parts, converter, left: readElementCount(bytes) };
      // Only a stream can exist without any element record.
      if (collection.left === 0) yield finishCollection(collection);
      else this.incompleteCollections.set(collectionIdToString(collectionId), collection);
      return;
    }
    for (const reader = new PackedReader(bytes); !reader.isDone;) {
      if (parts.isFull) yield parts.flush(false);
      parts.add(readPackedElement(type, reader));
    }
    yield parts.flush(true);
  }

  private *convertElement(key: Uint8Array, stored: Uint8Array): Generator<DumpItem> {
    const collectionId = collectionIdToString(key);
    const string = this.incompleteStrings.get(collectionId);
    if (string !== undefined) {
      string.value ??= Buffer.alloc(string.length);
      string.value.set(decodeElement(stored).content, decodeChunkId(key) * chunkBytes);
      if (--string.left > 0) return;
      this.incompleteStrings.delete(collectionId);
      yield { key: string.key, value: string.value, expiresAtMs: string.expiresAtMs };
    }
    const collection = this.incompleteCollections.get(collectionId);
    // The element is orphaned, or belongs to a collection that has expired or does not match the
    // prefix.
    if (collection === undefined) return;
    const { parts, converter } = collection;
    if (parts.isFull) yield parts.flush(false);
    const { value, expiresAtMs } =
      parts.collection.type === 'hash'
        ? decodeField(stored)
        : { value: decodeElement(stored).content, expiresAtMs: 0 };
    if (expiresAtMs === 0 || expiresAtMs > this.backupTimeMs)
      parts.add(
        converter.convert(Buffer.from(key.subarray(collectionIdBytes)), Buffer.from(value)),
        expiresAtMs,
      );
    if (--collection.left > 0) return;
    this.incompleteCollections.delete(collectionId);
    yield finishCollection(collection);
  }
}

function finishCollection({ parts, converter }: IncompleteCollection): DumpItem {
  parts.add(converter.finish());
  return parts.flush(true);
}

function createElementConverter(type: CollectionType, metadata: Uint8Array): ElementConverter {
  if (type === 'stream') return new StreamRecordConverter(metadata);
  return {
    convert: (key, content) => elementFormatters[type](key.subarray(nameHashBytes), content),
    finish: () => [],
  };
}

/** Accumulates the elements of one collection and splits them into dump lines. */
class CollectionPartBuilder {
  readonly collection: CollectionInfo;
  private partNumber = 0;
  private bufferedStrings: Buffer[] = [];
  private bufferedBytes = 0;
  /** The expiry of each buffered element, or 0. Only hash fields have one. */
  private expiriesMs: number[] = [];

  constructor(collection: CollectionInfo) {
    this.collection = collection;
  }

  get isFull(): boolean {
    return this.bufferedBytes >= dumpLineBytes || this.expiriesMs.length >= lineElementsMax;
  }

  add(strings: readonly Buffer[], expiresAtMs = 0): void {
    if (strings.length > 0) this.expiriesMs.push(expiresAtMs);
    this.bufferedStrings.push(...strings);
    for (const { byteLength } of strings) this.bufferedBytes += byteLength;
  }

  flush(isLast: boolean): DumpItem {
    const { type } = this.collection;
    const part = addFieldExpiries({ type, number: ++this.partNumber, isLast }, this.expiriesMs);
    const value = encodeBulkStrings(this.bufferedStrings);
    [this.bufferedStrings, this.bufferedBytes, this.expiriesMs] = [[], 0, []];
    return { ...this.collection, value, part };
  }
}

/**
 * Converts an element of each collection type to the strings that LRANGE, HSCAN, SSCAN or ZSCAN
 * would return for it.
 */
const elementFormatters: Readonly<
  Record<Exclude<CollectionType, 'stream'>, (name: Buffer, content: Buffer) => readonly Buffer[]>
> = {
  list: (_, value) => [value],
  hash: (name, value) => [name, value],
  set: (name) => [name],
  zset: (name, score) => [name, formatScore(score.readDoubleBE())],
};

function readPackedElement(type: CollectionType, reader: PackedReader): readonly Buffer[] {
  if (type === 'zset') {
    const score = formatScore(reader.readScore());
    return [reader.readElement(), score];
  }
  return type === 'hash' ? [reader.readElement(), reader.readElement()] : [reader.readElement()];
}

function formatScore(score: number): Buffer {
  return Buffer.from(Number.isFinite(score) ? String(score) : score > 0 ? 'inf' : '-inf');
}

function collectionIdToString(key: Uint8Array): string {
  return Buffer.from(key.subarray(0, collectionIdBytes)).toString('latin1');
}
