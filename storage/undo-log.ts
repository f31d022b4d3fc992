/**
 * The old values of the keys that were written since an engine snapshot began. A read gets the
 * snapshot's state by using them in place of the current values.
 */
import { fullPageBytesMin, type Pair, type SnapshotPageOptions } from './engine.js';
import { countKeysBelow, fromKeyText, toKeyText } from './key-text.js';

const entryOverheadBytes = 64;

export class UndoLog {
  bytes = 0;
  /** An undefined value means that the key did not exist. */
  readonly values = new Map<string, Uint8Array | undefined>();
  private readonly keys: string[] = [];
  private isSorted = true;

  add(key: string, oldValue: Uint8Array | undefined): void {
    if (this.values.has(key)) return;
    this.values.set(key, oldValue);
    this.keys.push(key);
    this.isSorted = false;
    this.bytes += entryOverheadBytes + key.length + (oldValue?.length ?? 0);
  }

  /** Returns a page of the old state, given a function that reads pages of the current one. */
  readPage(
    page: SnapshotPageOptions,
    readCurrent: (page: SnapshotPageOptions) => readonly Pair[],
  ): readonly Pair[] {
    if (!this.isSorted) this.keys.sort();
    this.isSorted = true;
    const from = countKeysBelow(this.keys, toKeyText(page.start));
    const to = countKeysBelow(this.keys, toKeyText(page.end));
    if (from >= to) return readCurrent(page);
    const pairs: Pair[] = [];
    let bytes = 0;
    for (const pair of this.merge(iteratePairs(page, readCurrent), [from, to], page.reverse)) {
      bytes += pair.key.length + pair.value.length;
      if (pairs.push(pair) >= page.lengthMax || bytes > fullPageBytesMin) break;
    }
    return pairs;
  }

  /** Merges the unchanged current pairs with the old values at the indexes [from, to) of `keys`. */
  private *merge(
    current: Iterator<Pair, undefined>,
    [from, to]: readonly [number, number],
    reverse = false,
  ): Generator<Pair> {
    let at = reverse ? to - 1 : from;
    for (;;) {
      const pair = current.next().value;
      const next = pair && toKeyText(pair.key);
      for (; at >= from && at < to; at += reverse ? -1 : 1) {
        const key = this.keys[at] ?? '';
        if (next !== undefined && (reverse ? key < next : key > next)) break;
        const value = this.values.get(key);
        if (value !== undefined) yield { key: fromKeyText(key), value };
      }
      if (pair === undefined || next === undefined) return;
      if (!this.values.has(next)) yield pair;
    }
  }
}

/**
 * Yields all pairs of a page's range. The page length doubles with each read, because the caller may
 * have to skip many keys that are newer than the snapshot.
 */
function* iteratePairs(
  first: SnapshotPageOptions,
  read: (page: SnapshotPageOptions) => readonly Pair[],
): Generator<Pair, undefined> {
  for (let page = { ...first, mayOmitKeys: false }; Buffer.compare(page.start, page.end) < 0;) {
    const pairs = read(page);
    const last = pairs.at(-1)?.key;
    if (last === undefined) break;
    yield* pairs;
    const rest =
      page.reverse === true ? { end: last } : { start: fromKeyText(`${toKeyText(last)}\0`) };
    page = { ...page, ...rest, lengthMax: 2 * pairs.length };
  }
  return undefined;
}
