/**
 * The shared implementation of HSCAN, SSCAN and ZSCAN. A small collection is returned in a single
 * page.
 */
import type { Awaitable } from '../../../shard/values/awaitable.js';
import type { CollectionType, Values } from '../../../shard/values/value.js';
import { CommandError, type SlotHandler } from '../../command.js';
import { array, bulk } from '../../protocol/reply.js';
import { scanOptions } from './scan-options.js';
import { none } from './command-builder.js';

/** An element's name, which MATCH tests, followed by its value or score if it has one. */
type Element = readonly [name: Uint8Array, ...rest: Uint8Array[]];

interface Page {
  readonly elements: readonly Element[];
  /** The cursor of the next page, or 0 if the scan is complete. */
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
    // For a missing key, Redis does not validate the options either.
    if (collection === undefined) return reply({ elements: [], next: 0 });
    const { glob, count } = scanOptions(options, false);
    const { elements, next } = await pageOf(collection, Math.max(0, Number(cursor)), count);
    return reply({ elements: elements.filter(([each]) => glob.matches(each)), next });
  };
}

const reply = ({ elements, next }: Page): ReturnType<typeof array> =>
  array([bulk(String(next)), array(elements.flat().map(bulk))]);
