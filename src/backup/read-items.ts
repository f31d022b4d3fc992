/**
 * Converts the records of a backup to the dump items that `quorate backup cat` prints and `quorate
 * kv load` reads.
 */
import { KeyKind } from '../../storage/index.js';
import { slotOf } from '../slots/slot.js';
import { birthOf, decodeValue, type StoredValue } from '../shard/apply/value-codec.js';
import { sizeInHead } from '../shard/values/collections.js';
import type { CollectionType } from '../shard/values/collection-type.js';
import { birthBytes, decodeElement } from '../shard/values/element-codec.js';
import { PackedReader } from '../shard/values/packed.js';
import { Unhealthy } from '../command-errors.js';
import { encodeWords, type Item } from './dump-item.js';
import type { BackupFolder } from './repository.js';
import { homeOf, type Manifest, type StoredSlot } from './manifest.js';
import { PackReader } from './packs.js';
import { recordsIn, type SavedRecord } from './records.js';

/**
 * An element's key consists of the collection id, a 4-byte hash of the element's name, and the name
 * itself.
 */
const nameAt = birthBytes + 4;
/** A dump line is full once its elements reach this size. */
const lineBytes = 512 * 1024;
/**
 * `kv load` writes each line in one transaction, which may only have a limited number of
 * operations.
 */
const lineElementsMax = 1000;

/**
 * Yields the items of all keys that start with `prefix`, slot by slot. Keys that had expired at
 * backup time are skipped.
 */
export async function* savedItems(
  folder: BackupFolder,
  manifest: Manifest,
  prefix: Uint8Array,
): AsyncGenerator<Item> {
  const slots = manifest.slots.filter((each) => mayHave(each, prefix));
  const reader = new PackReader(folder.store, { packs: manifest.packs, slots });
  for (const slot of slots) {
    const items = new SlotItems(prefix, slot.logTimeMs);
    for await (const block of reader.read(slot.places))
      for (const record of recordsIn(block)) yield* items.take(record);
    items.end();
  }
}

/**
 * Returns false if the slot cannot hold keys with this prefix. A prefix with a complete hash tag
 * confines its keys to one hash slot and its pins.
 */
function mayHave(slot: StoredSlot, prefix: Uint8Array): boolean {
  const hasTag = /^[^{]*\{[^}]+\}/.test(Buffer.from(prefix).toString('latin1'));
  return !hasTag || homeOf(slot) === slotOf(prefix);
}

interface Head extends Pick<Item, 'key' | 'expiresAtMs'> {
  readonly type: CollectionType;
}

/**
 * Converts the records of one slot to dump items. All value records come first, followed by the
 * elements of large collections, one collection after another.
 */
class SlotItems {
  private readonly prefix: Uint8Array;
  private readonly logTimeMs: number;
  /**
   * Large collections that are still incomplete, by collection id, with the number of elements that
   * are missing.
   */
  private readonly open = new Map<string, { readonly parts: Parts; left: number }>();

  constructor(prefix: Uint8Array, logTimeMs: number) {
    this.prefix = prefix;
    this.logTimeMs = logTimeMs;
  }

  *take({ kind, key, stored }: SavedRecord): Generator<Item> {
    if (kind === KeyKind.value) yield* this.takeValue(key, decodeValue(stored));
    else if (kind === KeyKind.element) yield* this.takeElement(key, stored);
  }

  /**
   * Finishes the slot. Throws Unhealthy if a collection is incomplete, because some of its elements
   * are in another slot.
   */
  end(): void {
    for (const { parts } of this.open.values())
      throw new Unhealthy(
        `'${Buffer.from(parts.head.key).toString()}' was being moved to or from a pin when this backup was taken, and ` +
          'cannot be printed completely: use another backup, or restore this one into a new cluster',
      );
  }

  private *takeValue(key: Uint8Array, value: StoredValue): Generator<Item> {
    const { type, expiresAtMs, bytes } = value;
    const isWanted = Buffer.from(key.subarray(0, this.prefix.byteLength)).equals(this.prefix);
    if (!isWanted || (expiresAtMs > 0 && expiresAtMs <= this.logTimeMs)) return;
    if (type === undefined) {
      yield { key, value: bytes, expiresAtMs };
      return;
    }
    const parts = new Parts({ key: Buffer.from(key), type, expiresAtMs });
    const birth = birthOf(value);
    if (birth !== undefined) {
      this.open.set(nameOfBirth(birth), { parts, left: sizeInHead(bytes) });
      return;
    }
    for (const reader = new PackedReader(bytes); !reader.isDone;) {
      if (parts.isFull) yield parts.take(false);
      parts.add(packedElement(type, reader));
    }
    yield parts.take(true);
  }

  private *takeElement(key: Uint8Array, stored: Uint8Array): Generator<Item> {
    const birth = nameOfBirth(key);
    const collection = this.open.get(birth);
    // The element is orphaned, or belongs to a collection that has expired or does not match the
    // prefix.
    if (collection === undefined) return;
    const { parts } = collection;
    if (parts.isFull) yield parts.take(false);
    const { type, content } = decodeElement(stored);
    const [name, value] = [Buffer.from(key.subarray(nameAt)), Buffer.from(content)];
    parts.add(wordsOf[type](name, value));
    if (--collection.left > 0) return;
    this.open.delete(birth);
    yield parts.take(true);
  }
}

/** Accumulates the elements of one collection and splits them into dump lines. */
class Parts {
  readonly head: Head;
  private number = 0;
  private words: Buffer[] = [];
  private bytes = 0;
  private elements = 0;

  constructor(head: Head) {
    this.head = head;
  }

  get isFull(): boolean {
    return this.bytes >= lineBytes || this.elements >= lineElementsMax;
  }

  add(words: readonly Buffer[]): void {
    this.elements++;
    this.words.push(...words);
    for (const { byteLength } of words) this.bytes += byteLength;
  }

  take(isLast: boolean): Item {
    const { type } = this.head;
    const part = { type, number: ++this.number, isLast };
    const value = encodeWords(this.words);
    [this.words, this.bytes, this.elements] = [[], 0, 0];
    return { ...this.head, value, part };
  }
}

/**
 * Converts an element of each collection type to the strings that LRANGE, HSCAN, SSCAN or ZSCAN
 * would return for it.
 */
const wordsOf: Readonly<
  Record<CollectionType, (name: Buffer, content: Buffer) => readonly Buffer[]>
> = {
  list: (_, value) => [value],
  hash: (name, value) => [name, value],
  set: (name) => [name],
  zset: (name, score) => [name, scoreText(score.readDoubleBE())],
};

function packedElement(type: CollectionType, reader: PackedReader): readonly Buffer[] {
  if (type === 'zset') {
    const score = scoreText(reader.score());
    return [reader.element(), score];
  }
  return type === 'hash' ? [reader.element(), reader.element()] : [reader.element()];
}

function scoreText(score: number): Buffer {
  return Buffer.from(Number.isFinite(score) ? String(score) : score > 0 ? 'inf' : '-inf');
}

function nameOfBirth(key: Uint8Array): string {
  return Buffer.from(key.subarray(0, birthBytes)).toString('latin1');
}
