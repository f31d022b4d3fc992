/** A set of key prefixes. */
import { startsWith } from '../runtime/bytes.js';

export class PrefixSet {
  /** The prefixes in byte order. None of them starts with another. */
  private readonly sorted: readonly Buffer[];

  constructor(prefixes: readonly Uint8Array[]) {
    const sorted: Buffer[] = [];
    for (const prefix of prefixes.map((each) => Buffer.from(each)).toSorted(Buffer.compare)) {
      const last = sorted.at(-1);
      if (last === undefined || !startsWith(prefix, last)) sorted.push(prefix);
    }
    this.sorted = sorted;
  }

  /**
   * Returns true if `key` starts with one of the prefixes. Only the greatest prefix that sorts at or before
   * the key can match, so a binary search finds it.
   */
  covers(key: Uint8Array): boolean {
    const { sorted } = this;
    let [low, high] = [0, sorted.length];
    while (low < high) {
      const middle = (low + high) >> 1;
      const prefix = sorted[middle];
      if (prefix !== undefined && prefix.compare(key) <= 0) low = middle + 1;
      else high = middle;
    }
    const nearest = sorted[low - 1];
    return nearest !== undefined && startsWith(key, nearest);
  }
}
