/** A set of key prefixes. */
export class Prefixes {
  /** The prefixes in byte order. None of them starts with another. */
  private readonly sorted: readonly Buffer[];

  constructor(prefixes: readonly Uint8Array[]) {
    const sorted: Buffer[] = [];
    for (const prefix of prefixes.map((each) => Buffer.from(each)).toSorted(Buffer.compare)) {
      const last = sorted.at(-1);
      if (last === undefined || !beginsWith(prefix, last)) sorted.push(prefix);
    }
    this.sorted = sorted;
  }

  /**
   * Returns true if `key` starts with one of the prefixes. Only the greatest prefix that sorts at or before
   * the key can match, so a binary search finds it.
   */
  cover(key: Uint8Array): boolean {
    const { sorted } = this;
    let [first, behind] = [0, sorted.length];
    while (first < behind) {
      const middle = (first + behind) >> 1;
      const prefix = sorted[middle];
      if (prefix !== undefined && prefix.compare(key) <= 0) first = middle + 1;
      else behind = middle;
    }
    const nearest = sorted[first - 1];
    return nearest !== undefined && beginsWith(key, nearest);
  }
}

function beginsWith(key: Uint8Array, prefix: Buffer): boolean {
  const { length } = prefix;
  return key.length >= length && prefix.compare(key, 0, length) === 0;
}
