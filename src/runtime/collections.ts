/** Groups, sums and splits collections. */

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
