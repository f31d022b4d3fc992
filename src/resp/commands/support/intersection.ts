/** Intersects and subtracts sets or sorted sets page by page, so that a caller can stop early. */
import type { NamedElements } from '../../../shard/values/named-elements.js';
import { detachFromPage } from '../../../shard/values/pages.js';
import type { WorkMeter } from '../../../shard/values/work-meter.js';

/** Keeps the members of the first set that are in all other sets or, if `mustContain` is false, in none. */
export async function* filterMembers(
  [first, ...others]: readonly NamedElements[],
  mustContain: boolean,
): AsyncGenerator<readonly Buffer[]> {
  for await (const page of first?.iterateElements('names') ?? []) {
    let members = page.map(({ name }) => name);
    for (const other of others) {
      if (members.length === 0) break;
      const found = await other.findEach(members, 'names');
      members = members.filter((_, n) => (found[n] !== undefined) === mustContain);
    }
    yield detachFromPage(members, page);
  }
}

export async function* iterateIntersection(
  sets: readonly NamedElements[],
  work: WorkMeter,
): AsyncGenerator<readonly Buffer[]> {
  yield* filterMembers(await work.sort(sets, (one, other) => one.size - other.size), true);
}

/** Counts the common members of the sets, and stops reading once it has found `countMax`. */
export async function countIntersection(
  sets: readonly NamedElements[],
  work: WorkMeter,
  countMax: number,
): Promise<number> {
  let count = 0;
  for await (const { length } of iterateIntersection(sets, work)) {
    count += length;
    if (count >= countMax) return countMax;
  }
  return count;
}
