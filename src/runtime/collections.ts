/** Groups, sums, splits and searches collections. */

/** Adds an item to its group, and returns the size of the group. */
export function addToGroup<K, T>(groups: Map<K, T[]>, key: K, item: T): number {
  const group = groups.get(key);
  if (group !== undefined) return group.push(item);
  groups.set(key, [item]);
  return 1;
}

/** Groups items like `Map.groupBy`, which Node 20 lacks. Groups are ordered by their first item. */
export function groupBy<K, T>(items: Iterable<T>, getKey: (item: T) => K): Map<K, T[]> {
  const groups = new Map<K, T[]>();
  for (const item of items) addToGroup(groups, getKey(item), item);
  return groups;
}

export function sumBy<T>(items: Iterable<T>, getAmount: (item: T) => number): number {
  let sum = 0;
  for (const item of items) sum += getAmount(item);
  return sum;
}

/** Yields the items in order, `length` at a time. The last chunk may be shorter. */
export function* splitIntoChunks<T>(items: readonly T[], length: number): Generator<T[]> {
  for (let at = 0; at < items.length; at += length) yield items.slice(at, at + length);
}

/**
 * Counts the items for which `isBefore` is true, by binary search. They must precede all other items, so
 * the result is also the index of the first other item.
 */
export function bisect<T>(items: readonly T[], isBefore: (item: T) => boolean): number {
  let low = 0;
  for (let high = items.length; low < high;) {
    const middle = (low + high) >>> 1;
    const item = items[middle];
    if (item !== undefined && isBefore(item)) low = middle + 1;
    else high = middle;
  }
  return low;
}
