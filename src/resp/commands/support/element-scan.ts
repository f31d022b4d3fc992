/** HSCAN, SSCAN and ZSCAN. All of a small collection comes in one page. */
import type { Awaitable } from '../../../shard/values/awaitable.js';
import type { CollectionType, Values } from '../../../shard/values/value.js';
import { CommandError, type SlotHandler } from '../../command.js';
import { array, bulk } from '../../protocol/reply.js';
import { scanOptions } from './scan-options.js';
import { none } from './command-builder.js';

/** What MATCH looks at, and what comes with it. */
type Element = readonly [name: Uint8Array, ...rest: Uint8Array[]];

interface Page {
  readonly elements: readonly Element[];
  /** Cursor of the next page; 0: the scan is at its end. */
  readonly next: number;
}

export function elementScan<T extends CollectionType>(
  type: T,
  pageOf: (collection: Values[T], cursor: number, count: number) => Awaitable<Page>,
): SlotHandler {
  return async ([key = none, cursor, ...options], keys) => {
    if (!/^([+-]?\d{1,20})?$/.test(cursor?.toString('latin1') ?? ''))
      throw new CommandError('ERR invalid cursor');
    const collection = keys.find(key, type);
    // Redis does not look at the options then.
    if (collection === undefined) return reply({ elements: [], next: 0 });
    const { glob, count } = scanOptions(options, false);
    const { elements, next } = await pageOf(collection, Math.max(0, Number(cursor)), count);
    return reply({ elements: elements.filter(([each]) => glob.matches(each)), next });
  };
}

const reply = ({ elements, next }: Page): ReturnType<typeof array> =>
  array([bulk(String(next)), array(elements.flat().map(bulk))]);
