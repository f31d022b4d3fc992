/**
 * A Map and a Set for short-lived entries of a long-lived owner, such as the requests in flight.
 *
 * When V8 clears or rehashes a Map, the discarded hash table keeps its entries and points to its
 * successor. Once one table is in the old generation, it keeps all later tables and their entries
 * alive until a full garbage collection (nepotism). These classes break that chain by moving their
 * entries to a new Map from time to time.
 */

/** The entries move to a new Map after `size + deletionsMin` deletions, which costs amortized O(1). */
const deletionsMin = 16;

/** Behaves like a Map, also if entries are added or deleted during an iteration. */
export class TransientMap<K, V> {
  /** Deleting the last entry drops the Map, so that an idle owner holds no hash table. */
  private map: Map<K, V> | undefined;
  private deletions = 0;
  /** An open iterator would not follow the entries to a new Map. */
  private openIterators = 0;

  get size(): number {
    return this.map?.size ?? 0;
  }

  has(key: K): boolean {
    return this.map?.has(key) ?? false;
  }

  get(key: K): V | undefined {
    return this.map?.get(key);
  }

  set(key: K, value: V): void {
    (this.map ??= new Map()).set(key, value);
  }

  delete(key: K): boolean {
    // V8 allocates a new hash table when the last entry is deleted, so drop the Map instead.
    if (this.size === 1 && this.openIterators === 0 && this.has(key)) {
      this.map = undefined;
      this.deletions = 0;
      return true;
    }
    if (this.map?.delete(key) !== true) return false;
    this.deletions++;
    this.renewIfDue();
    return true;
  }

  clear(): void {
    this.map?.clear();
    this.deletions = Infinity;
    this.renewIfDue();
  }

  *[Symbol.iterator](): Generator<[K, V], void> {
    this.openIterators++;
    try {
      yield* this.map ?? [];
    } finally {
      this.openIterators--;
      this.renewIfDue();
    }
  }

  *keys(): Generator<K, void> {
    for (const [key] of this) yield key;
  }

  *values(): Generator<V, void> {
    for (const [, value] of this) yield value;
  }

  private renewIfDue(): void {
    if (this.deletions < this.size + deletionsMin || this.openIterators > 0) return;
    const map = new Map<K, V>();
    this.map?.forEach((value, key) => map.set(key, value));
    this.map = map;
    this.deletions = 0;
  }
}

export class TransientSet<T> {
  private readonly map = new TransientMap<T, T>();

  get size(): number {
    return this.map.size;
  }

  has(value: T): boolean {
    return this.map.has(value);
  }

  add(value: T): void {
    this.map.set(value, value);
  }

  delete(value: T): boolean {
    return this.map.delete(value);
  }

  [Symbol.iterator](): Generator<T, void> {
    return this.map.values();
  }
}
