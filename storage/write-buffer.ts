/**
 * Collects the unsynced writes of many batches, so that RocksDB gets them as one sorted batch.
 * RocksDB inserts sorted keys faster. A key that every batch rewrites, such as the applied index,
 * is inserted only once.
 */
import { compareKeys } from './buffers.js';
import type { KeyRange } from './engine.js';
import { hasKeyAt, hashKey } from './key-hash.js';
import { getSlotOrder, isWithinOneSlot } from './keys.js';
import type { EngineOperation } from './operation-list.js';

interface BufferedWrite {
  readonly key: Uint8Array;
  value: Uint8Array | undefined;
  readonly order: number;
  /** The next write whose key has the same hash. */
  readonly next: BufferedWrite | undefined;
}

/**
 * The buffer is full at this many writes. Passing a full buffer to RocksDB blocks the event loop
 * for 5 to 10 ms.
 */
const lengthMax = 3000;
/** A buffer of large writes is full at this size. */
const bytesMax = 512 * 1024;
/** `mayHaveKeyIn` compares at most this many keys, so that it costs less than the read that follows. */
const comparedKeysMax = 256;

export class WriteBuffer {
  /** The total size of the keys and values that were added, including replaced ones. */
  bytes = 0;
  private writes: BufferedWrite[] = [];
  private writesByHash = new Map<number, BufferedWrite>();
  /** Lists the keys of the first `length` writes by slot. Range reads extend it, so writes pay nothing. */
  private slotIndex: { length: number; readonly keys: Map<number, Uint8Array[]> } | undefined;

  get isEmpty(): boolean {
    return this.writes.length === 0;
  }

  get isFull(): boolean {
    return this.writes.length >= lengthMax || this.bytes >= bytesMax;
  }

  /** Adds a put or delete, which replaces an earlier one of its key. `hash` must be `hashKey(key)`. */
  add({ key, value }: EngineOperation, hash: number): void {
    this.bytes += key.length + (value?.length ?? 0);
    const next = this.writesByHash.get(hash);
    const earlier = findWrite(next, key);
    if (earlier !== undefined) {
      earlier.value = value;
      return;
    }
    const write = { key, value, order: getSlotOrder(key), next };
    this.writes.push(write);
    this.writesByHash.set(hash, write);
  }

  /** Returns a copy of the key's value, undefined if it was deleted, or null if it was not written. */
  get(key: Uint8Array): Uint8Array | undefined | null {
    const write = this.isEmpty ? undefined : findWrite(this.writesByHash.get(hashKey(key)), key);
    return write === undefined ? null : write.value && Buffer.from(write.value);
  }

  hasKeyIn({ start, end }: KeyRange): boolean {
    return this.writes.some(
      ({ key }) => Buffer.compare(key, start) >= 0 && Buffer.compare(key, end) < 0,
    );
  }

  /** A quick form of `hasKeyIn`, which may also return true for a busy slot or a range of several slots. */
  mayHaveKeyIn(range: KeyRange): boolean {
    if (this.isEmpty) return false;
    if (!isWithinOneSlot(range)) return true;
    const index = (this.slotIndex ??= { length: 0, keys: new Map<number, Uint8Array[]>() });
    for (const { key, order } of this.writes.slice(index.length))
      if (index.keys.get(order)?.push(key) === undefined) index.keys.set(order, [key]);
    index.length = this.writes.length;
    const keys = index.keys.get(getSlotOrder(range.start)) ?? [];
    return (
      keys.length > comparedKeysMax ||
      keys.some((key) => compareKeys(key, range.start) >= 0 && compareKeys(key, range.end) < 0)
    );
  }

  /** Empties the buffer, and returns its writes in the order of their slots. */
  takeSorted(): readonly EngineOperation[] {
    const { writes } = this;
    this.writes = [];
    // A cleared Map would keep the writes alive until a full garbage collection.
    this.writesByHash = new Map();
    this.slotIndex = undefined;
    this.bytes = 0;
    return writes.sort((a, b) => a.order - b.order);
  }
}

function findWrite(first: BufferedWrite | undefined, key: Uint8Array): BufferedWrite | undefined {
  for (let write = first; write !== undefined; write = write.next)
    if (write.key.length === key.length && hasKeyAt(write.key, 0, key)) return write;
  return undefined;
}
