/**
 * Small records that were read lately, and keys that were found to have none. Every write reads its old record first, and
 * RocksDB takes ten times as long for that as this cache.
 *
 * Records lie in one ring of bytes, where new ones overwrite the oldest, so the garbage collector has no work with them.
 *
 *   record = key length u16, room for the value u16, value length u16 (65535: no value), key, value
 */
import { hasKeyAt, keyHash } from './key-hash.js';
import { scratchBytes } from './scratch.js';

/** Size of key and value together; larger records would push out many small ones. */
export const cachedBytesMax = 4096;
const [roomAt, lengthAt, headBytes] = [2, 4, 6];
const noValue = 0xffff;
/** A bucket has eight entries of two numbers: the hash of a key, and the position of its record. */
const bucketLength = 16;
const ringBytesPerBucket = 1024;

export class RecordCache {
  hits = 0;
  misses = 0;
  private readonly memory: ArrayBuffer;
  private readonly ring: Uint8Array;
  private readonly numbers: DataView;
  private readonly entries: Float64Array;
  /** Positions count all bytes that ever went into the ring. Those below `oldest` are gone, and 0 is none. */
  private oldest = 1;
  private next = 1;

  /** Takes at most `bytesMax` (8 KiB or more) for records, and an eighth of that for their table. */
  constructor(bytesMax: number) {
    const bytes = 2 ** Math.floor(Math.log2(bytesMax));
    this.memory = new ArrayBuffer(bytes);
    this.ring = new Uint8Array(this.memory);
    this.numbers = new DataView(this.memory);
    this.entries = new Float64Array((bytes / ringBytesPerBucket) * bucketLength);
  }

  /** Returns a copy of the value; undefined: the key has none; null: the cache does not know. */
  get(key: Uint8Array): Uint8Array | undefined | null {
    const entry = this.find(key, keyHash(key));
    if (entry === undefined) {
      this.misses++;
      return null;
    }
    this.hits++;
    const at = this.offsetOf(this.positionOf(entry));
    const length = this.numbers.getUint16(at + lengthAt);
    if (length === noValue) return undefined;
    const value = scratchBytes(length);
    value.set(new Uint8Array(this.memory, at + headBytes + key.length, length));
    return value;
  }

  /** Keeps what the engine has answered. */
  add(key: Uint8Array, value: Uint8Array | undefined): void {
    const hash = keyHash(key);
    if (this.find(key, hash) !== undefined) return;
    const first = this.bucketOf(hash);
    let entry = first;
    for (let other = first + 2; other < first + bucketLength; other += 2)
      if (this.positionOf(other) < this.positionOf(entry)) entry = other;
    this.entries[entry] = hash;
    this.entries[entry + 1] = this.append(key, value);
  }

  /** Follows a write. Keys that are only written, such as those of indexes, stay outside. */
  update(key: Uint8Array, value: Uint8Array | undefined): void {
    const entry = this.find(key, keyHash(key));
    if (entry === undefined) return;
    const at = this.offsetOf(this.positionOf(entry));
    if ((value?.length ?? 0) <= this.numbers.getUint16(at + roomAt)) this.setValue(at, key, value);
    else this.entries[entry + 1] = this.append(key, value);
  }

  clear(): void {
    this.oldest = this.next;
  }

  private find(key: Uint8Array, hash: number): number | undefined {
    const first = this.bucketOf(hash);
    for (let entry = first; entry < first + bucketLength; entry += 2) {
      if (this.entries[entry] !== hash || this.positionOf(entry) < this.oldest) continue;
      const at = this.offsetOf(this.positionOf(entry));
      if (this.numbers.getUint16(at) === key.length && hasKeyAt(this.ring, at + headBytes, key))
        return entry;
    }
    return undefined;
  }

  /** Returns the position of the record; 0 for one that is too large. */
  private append(key: Uint8Array, value: Uint8Array | undefined): number {
    const room = value?.length ?? 0;
    if (key.length + room > cachedBytesMax) return 0;
    const bytes = headBytes + key.length + room;
    const left = this.ring.length - this.offsetOf(this.next);
    const position = bytes <= left ? this.next : this.next + left;
    this.next = position + bytes;
    this.oldest = Math.max(this.oldest, this.next - this.ring.length);
    const at = this.offsetOf(position);
    this.numbers.setUint16(at, key.length);
    this.numbers.setUint16(at + roomAt, room);
    this.ring.set(key, at + headBytes);
    this.setValue(at, key, value);
    return position;
  }

  private setValue(at: number, key: Uint8Array, value: Uint8Array | undefined): void {
    this.numbers.setUint16(at + lengthAt, value?.length ?? noValue);
    if (value !== undefined) this.ring.set(value, at + headBytes + key.length);
  }

  private bucketOf(hash: number): number {
    return (hash * bucketLength) & (this.entries.length - 1);
  }

  private positionOf(entry: number): number {
    return this.entries[entry + 1] ?? 0;
  }

  /** Holds beyond 32 bits, too: `&` takes the low bits of any safe integer. */
  private offsetOf(position: number): number {
    return position & (this.ring.length - 1);
  }
}
