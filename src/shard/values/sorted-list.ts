/**
 * A sorted sequence that is stored in chunks, like the leaves of a B-tree. An insertion moves the
 * items of one chunk only. In a single array, 250,000 insertions would move 15 billion items.
 */
import { bisect } from '../../runtime/collections.js';
const chunkLengthMax = 2048;

export class SortedList<T> {
  length = 0;
  /** No chunk is empty. */
  private readonly chunks: T[][] = [];

  get first(): T | undefined {
    return this.chunks[0]?.[0];
  }

  get last(): T | undefined {
    return this.chunks.at(-1)?.at(-1);
  }

  /**
   * Returns the index of the first item for which `isBefore` is false, by binary search. It must be
   * false for all later items too.
   */
  findIndex(isBefore: (item: T) => boolean): number {
    const { chunks } = this;
    const passed = bisect(chunks, (chunk) => chunk[0] !== undefined && isBefore(chunk[0]));
    if (passed === 0) return 0;
    let index = bisect(chunks[passed - 1] ?? [], isBefore);
    for (let n = 0; n < passed - 1; n++) index += chunks[n]?.length ?? 0;
    return index;
  }

  /** Inserts an item at the index that `findIndex` has returned for it. */
  insert(index: number, item: T): void {
    const { chunks } = this;
    this.length++;
    let offset = index;
    for (const chunk of chunks) {
      if (offset <= chunk.length) {
        chunk.splice(offset, 0, item);
        if (chunk.length > chunkLengthMax)
          chunks.splice(chunks.indexOf(chunk) + 1, 0, chunk.splice(chunkLengthMax / 2));
        return;
      }
      offset -= chunk.length;
    }
    chunks.push([item]);
  }

  remove(index: number): void {
    const { chunks } = this;
    let offset = index;
    for (const chunk of chunks) {
      if (offset < chunk.length) {
        chunk.splice(offset, 1);
        if (chunk.length === 0) chunks.splice(chunks.indexOf(chunk), 1);
        this.length--;
        return;
      }
      offset -= chunk.length;
    }
    throw new RangeError(`no item at index ${index} of ${this.length}`);
  }

  /** Returns the items at indexes [from, to). */
  slice(from = 0, to = this.length): T[] {
    const items: T[] = [];
    let start = 0;
    for (const chunk of this.chunks) {
      if (start >= to) break;
      if (start + chunk.length > from)
        items.push(...chunk.slice(Math.max(0, from - start), to - start));
      start += chunk.length;
    }
    return items;
  }
}
