/**
 * A write-through cache of small, recently read records, including keys known to be absent. Every write reads
 * the old record first, and RocksDB takes ten times as long for that as this cache.
 *
 * Records are stored in one ring buffer, where new ones overwrite the oldest, so they cause no garbage
 * collection. The layout of a record is:
 *
 * key length u16, value capacity u16, value length u16 (65535: absent), key, value
 */
import { hasKeyAt, hashKey } from './key-hash.js';
import { allocateScratch } from './scratch.js';

/** The maximum size of a cached key plus value. Larger records would evict many small ones. */
export const cachedBytesMax = 4096;
/** The value's capacity is at this offset of a record, after the key's length. */
const capacityOffset = 2;
/** The value's length is at this offset of a record. */
const lengthOffset = 4;
/** A record's key follows a header of this size. */
const headerBytes = 6;
const absentValueLength = 0xffff;
/** Up to this length, a loop copies a value faster than a view can be created. */
const loopCopyBytesMax = 48;
/** A hash bucket has eight entries of two numbers each: the key's hash and the record's position. */
const numbersPerBucket = 16;
/** At its full size, the hash table has one bucket for this many bytes of the ring buffer. */
const ringBytesPerBucket = 1024;
/**
 * The hash table starts small, and doubles once full buckets have evicted this many records. A small
 * table stays in the CPU cache, which makes lookups faster while there are few keys.
 */
const overflowsBeforeGrowth = 16;
const initialBuckets = 1024;

export class RecordCache {
  hits = 0;
  misses = 0;
  private readonly memory: ArrayBuffer;
  private readonly ringBuffer: Uint8Array;
  private readonly dataView: DataView;
  private readonly hashTable: Float64Array;
  /** The length of the part of `hashTable` that is in use, a power of two. */
  private usedLength: number;
  /** The number of valid records that full buckets have evicted since the hash table last grew. */
  private overflows = 0;
  /**
   * The length of the ring buffer, rounded up to a power of two so that a bit mask turns a position
   * into an offset. Each lap skips the positions that lie beyond the end of the buffer.
   */
  private readonly lapLength: number;
  /** The position of the oldest valid record. Positions only grow, and 0 means no record. */
  private oldestPosition = 1;
  private nextPosition = 1;

  /** Allocates `bytes` (8 KiB to 1 GiB) for records, plus up to a quarter of that for the hash table. */
  constructor(bytes: number) {
    this.lapLength = 2 ** Math.ceil(Math.log2(bytes));
    this.memory = new ArrayBuffer(bytes);
    this.ringBuffer = new Uint8Array(this.memory);
    this.dataView = new DataView(this.memory);
    this.hashTable = new Float64Array((this.lapLength / ringBytesPerBucket) * numbersPerBucket);
    this.usedLength = Math.min(this.hashTable.length, initialBuckets * numbersPerBucket);
  }

  /**
   * Returns a copy of the cached value, undefined if the key is known to be absent, or null on a cache miss.
   */
  get(key: Uint8Array): Uint8Array | undefined | null {
    const entry = this.findHashTableEntry(key, hashKey(key));
    if (entry === undefined) {
      this.misses++;
      return null;
    }
    this.hits++;
    const at = this.toRingOffset(this.readPosition(entry));
    const length = this.dataView.getUint16(at + lengthOffset);
    if (length === absentValueLength) return undefined;
    const value = allocateScratch(length);
    const from = at + headerBytes + key.length;
    if (length > loopCopyBytesMax) value.set(new Uint8Array(this.memory, from, length));
    else for (let n = 0; n < length; n++) value[n] = this.ringBuffer[from + n] ?? 0;
    return value;
  }

  /** Returns whether `get` would hit, without counting the lookup. */
  has(key: Uint8Array): boolean {
    return this.findHashTableEntry(key, hashKey(key)) !== undefined;
  }

  /** Caches the result of an engine read. */
  add(key: Uint8Array, value: Uint8Array | undefined): void {
    const hash = hashKey(key);
    if (this.findHashTableEntry(key, hash) !== undefined) return;
    const first = this.findBucket(hash);
    let entry = first;
    for (let other = first + 2; other < first + numbersPerBucket; other += 2)
      if (this.readPosition(other) < this.readPosition(entry)) entry = other;
    if (this.readPosition(entry) >= this.oldestPosition) this.overflows++;
    this.hashTable[entry] = hash;
    this.hashTable[entry + 1] = this.append(key, value);
    if (this.overflows >= overflowsBeforeGrowth) this.grow();
  }

  /** Doubles the used part of the hash table, by splitting each bucket on one more bit of the hash. */
  private grow(): void {
    const { hashTable, usedLength } = this;
    this.overflows = 0;
    if (usedLength === hashTable.length) return;
    this.usedLength *= 2;
    for (let first = 0; first < usedLength; first += numbersPerBucket) {
      // These are the next free entries of the old bucket and of its new sibling.
      let [low, high] = [first, first + usedLength];
      for (let entry = first; entry < first + numbersPerBucket; entry += 2) {
        const [hash, position] = [hashTable[entry] ?? 0, this.readPosition(entry)];
        if (position === 0) continue;
        hashTable[entry + 1] = 0;
        const target = this.findBucket(hash) === first ? low : high;
        hashTable[target] = hash;
        hashTable[target + 1] = position;
        if (target === low) low += 2;
        else high += 2;
      }
    }
  }

  /**
   * Updates a cached key after a write. Uncached keys are not added, so that index keys, which are
   * written but never looked up, do not fill the cache.
   */
  update(key: Uint8Array, value: Uint8Array | undefined, hash = hashKey(key)): void {
    const entry = this.findHashTableEntry(key, hash);
    if (entry === undefined) return;
    const at = this.toRingOffset(this.readPosition(entry));
    if ((value?.length ?? 0) <= this.dataView.getUint16(at + capacityOffset))
      this.setValue(at, key, value);
    else this.hashTable[entry + 1] = this.append(key, value);
  }

  /**
   * Removes every key whose `hashKey` is `hash`. Worker threads write to RocksDB without updating
   * this cache, so the engine calls this for each key that they have written.
   */
  forget(hash: number): void {
    const first = this.findBucket(hash);
    for (let entry = first; entry < first + numbersPerBucket; entry += 2)
      if (this.hashTable[entry] === hash) this.hashTable[entry + 1] = 0;
  }

  clear(): void {
    this.oldestPosition = this.nextPosition;
  }

  private findHashTableEntry(key: Uint8Array, hash: number): number | undefined {
    const first = this.findBucket(hash);
    for (let entry = first; entry < first + numbersPerBucket; entry += 2) {
      if (this.hashTable[entry] !== hash || this.readPosition(entry) < this.oldestPosition)
        continue;
      const at = this.toRingOffset(this.readPosition(entry));
      if (
        this.dataView.getUint16(at) === key.length &&
        hasKeyAt(this.ringBuffer, at + headerBytes, key)
      )
        return entry;
    }
    return undefined;
  }

  /** Appends a record to the ring buffer and returns its position, or 0 if it is too large to cache. */
  private append(key: Uint8Array, value: Uint8Array | undefined): number {
    const capacity = value?.length ?? 0;
    if (key.length + capacity > cachedBytesMax) return 0;
    const bytes = headerBytes + key.length + capacity;
    const offset = this.toRingOffset(this.nextPosition);
    const skipped = offset + bytes <= this.ringBuffer.length ? 0 : this.lapLength - offset;
    const position = this.nextPosition + skipped;
    this.nextPosition = position + bytes;
    this.oldestPosition = Math.max(this.oldestPosition, this.nextPosition - this.lapLength);
    const at = this.toRingOffset(position);
    this.dataView.setUint16(at, key.length);
    this.dataView.setUint16(at + capacityOffset, capacity);
    this.ringBuffer.set(key, at + headerBytes);
    this.setValue(at, key, value);
    return position;
  }

  private setValue(at: number, key: Uint8Array, value: Uint8Array | undefined): void {
    this.dataView.setUint16(at + lengthOffset, value?.length ?? absentValueLength);
    if (value !== undefined) this.ringBuffer.set(value, at + headerBytes + key.length);
  }

  private findBucket(hash: number): number {
    return (hash * numbersPerBucket) & (this.usedLength - 1);
  }

  private readPosition(entry: number): number {
    return this.hashTable[entry + 1] ?? 0;
  }

  /**
   * Maps a position to a ring offset. This works beyond 2^32, because `&` keeps the low bits of a safe
   * integer.
   */
  private toRingOffset(position: number): number {
    return position & (this.lapLength - 1);
  }
}
