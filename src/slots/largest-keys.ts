/** Keeps the largest keys that a search has seen, on a node and in the program that merges the replies. */
import type { BigKey } from '../../proto/messages.js';
import { bisect } from '../runtime/collections.js';

/** A list of hot keys or big keys has at most this many entries. */
export const listedKeysMax = 100;

export class LargestKeys {
  /** The keys in descending order of their size. */
  readonly keys: BigKey[] = [];
  private readonly limit: number;

  constructor(limit: number) {
    this.limit = limit;
  }

  /** The size that a further key needs to enter the list. */
  get bytesMin(): number {
    return (this.keys[this.limit - 1]?.bytes ?? -1) + 1;
  }

  /** Adds a key, unless it is listed already. A search can meet a key twice if it is pinned meanwhile. */
  add(found: BigKey): void {
    const { keys } = this;
    if (keys.some(({ key }) => Buffer.compare(key, found.key) === 0)) return;
    const position = bisect(keys, ({ bytes }) => bytes >= found.bytes);
    keys.splice(position, 0, found);
    if (keys.length > this.limit) keys.pop();
  }
}
