/**
 * Counts the keys of the numbered Redis databases that a shard serves, without reading them all.
 *
 * A slot's state counts its keys, but some of them may belong to database 0. So the keys inside and
 * outside the database's prefix are counted in turns, until the smaller group ends. For example, a
 * database of a million keys that shares its slot with 60 others is counted by reading those 60.
 */
import type { Engine, KeyRange } from '../../../storage/index.js';
import { KiB } from '../../runtime/bytes.js';
import type { Clock } from '../../runtime/clock.js';
import { timeSlice } from '../../runtime/time-slice.js';
import { getDatabasePrefix, numberedDatabases } from '../../slots/databases.js';
import { splitValueRange } from '../apply/state/database-ranges.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import { isServing } from '../migration/slot-state.js';

export type CountedMachine = Pick<
  ShardMachine,
  'engine' | 'prefix' | 'findSlot' | 'slotState' | 'layoutVersion'
>;

export interface DatabaseKeyCount {
  readonly database: number;
  /** Includes expired keys that have not been removed yet. */
  readonly keys: number;
}

interface GroupCount {
  readonly isInside: boolean;
  readonly keys: number;
}

/** Keeps the last count of each database, with the version of its slot at the start of that count. */
export type DatabaseCountCache = Map<number, GroupCount & { readonly version: string }>;

const pageLimits = { pageLengthMax: 256, pageBytesMax: 256 * KiB, keysOnly: true };

/** Counts the databases whose slots this shard serves. The others are left out. */
export async function countDatabaseKeys(
  machine: CountedMachine,
  clock: Clock,
  cache: DatabaseCountCache = new Map(),
): Promise<DatabaseKeyCount[]> {
  const pause = timeSlice(clock);
  const counted = [];
  for (const database of numberedDatabases) {
    const slot = machine.findSlot(getDatabasePrefix(database));
    const state = machine.slotState(slot);
    if (!isServing(state)) continue;
    const { instance } = state;
    // Keys move to and from a pin without a new change number.
    const version = `${machine.layoutVersion} ${state.change} ${state.keys}`;
    let smaller = state.keys === 0 ? { isInside: false, keys: 0, version } : cache.get(database);
    if (smaller?.version !== version) {
      const { inside, outside } = splitValueRange(machine.prefix, { slot, instance }, database);
      const group = await countSmallerGroup(machine.engine, { inside: [inside], outside }, pause);
      smaller = { ...group, version };
      cache.set(database, smaller);
    }
    counted.push({ database, slot, instance, ...smaller });
  }
  // The slots' totals are read last and together, so that they match the total of the shard.
  return counted.flatMap(({ database, slot, instance, isInside, keys }) => {
    const state = machine.slotState(slot);
    const hasStayed =
      state.instance === instance && machine.findSlot(getDatabasePrefix(database)) === slot;
    if (!isServing(state) || !hasStayed) return [];
    return [{ database, keys: isInside ? keys : Math.max(0, state.keys - keys) }];
  });
}

async function countSmallerGroup(
  engine: Engine,
  ranges: Readonly<Record<'inside' | 'outside', readonly KeyRange[]>>,
  pause: ReturnType<typeof timeSlice>,
): Promise<GroupCount> {
  const inside = { isInside: true, keys: 0, pages: readPageLengths(engine, ranges.inside) };
  const outside = { isInside: false, keys: 0, pages: readPageLengths(engine, ranges.outside) };
  try {
    for (;;) {
      // The outside group gets a head start, because a queue leaves many tombstones inside.
      const group = outside.keys < inside.keys + pageLimits.pageLengthMax ? outside : inside;
      const page = await group.pages.next();
      if (page.done === true) return { isInside: group.isInside, keys: group.keys };
      group.keys += page.value;
      await pause();
    }
  } finally {
    await Promise.all([inside.pages.return(), outside.pages.return()]);
  }
}

async function* readPageLengths(
  engine: Engine,
  ranges: readonly KeyRange[],
): AsyncGenerator<number, void> {
  for (const range of ranges) {
    const pages = engine.iterate({ ...range, ...pageLimits });
    try {
      for (let page = await pages.next(); page.length > 0; page = await pages.next())
        yield page.length;
    } finally {
      await pages.close();
    }
  }
}
