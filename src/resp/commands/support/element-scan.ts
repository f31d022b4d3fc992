/**
 * The shared implementation of HSCAN, SSCAN and ZSCAN. A small collection is returned in a single
 * page.
 */
import { noBytes } from '../../../bytes.js';
import type { Awaitable } from '../../../shard/values/awaitable.js';
import type { CollectionType, Values } from '../../../shard/values/value.js';
import { CommandError, type SlotHandler } from '../../command.js';
import { array, bulk } from '../../protocol/reply.js';
import { parseScanOptions } from './scan-options.js';

/** An element's name, which MATCH tests, followed by its value or score if it has one. */
type ScannedElement = readonly [name: Uint8Array, ...rest: Uint8Array[]];

interface ElementPage {
  readonly elements: readonly ScannedElement[];
  /** The cursor of the next page, or 0 if the scan is complete. */
  readonly next: number;
}

export function createElementScanHandler<T extends CollectionType>(
  type: T,
  readPage: (collection: Values[T], cursor: number, count: number) => Awaitable<ElementPage>,
): SlotHandler {
  return async ([key = noBytes, cursor, ...options], keyspace) => {
    if (!/^([+-]?\d{1,20})?$/.test(cursor?.toString('latin1') ?? ''))
      throw new CommandError('ERR invalid cursor');
    const collection = keyspace.find(key, type);
    // For a missing key, Redis does not validate the options either.
    if (collection === undefined) return pageReply({ elements: [], next: 0 });
    const { glob, count } = parseScanOptions(options, false);
    const { elements, next } = await readPage(collection, Math.max(0, Number(cursor)), count);
    return pageReply({ elements: elements.filter(([name]) => glob.matches(name)), next });
  };
}

const pageReply = ({ elements, next }: ElementPage): ReturnType<typeof array> =>
  array([bulk(String(next)), array(elements.flat().map(bulk))]);
