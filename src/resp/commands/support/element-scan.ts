/**
 * The shared implementation of HSCAN, SSCAN and ZSCAN. A small collection is returned in a single
 * page.
 */
import { noBytes } from '../../../runtime/bytes.js';
import type { NamedElement } from '../../../shard/values/named-elements.js';
import type { SlotHandler } from '../../definition/command.js';
import { CommandError } from '../../protocol/errors.js';
import { array, bulk, type Reply } from '../../protocol/reply.js';
import { parseScanOptions } from './scan-options.js';

/** `formatContent` returns the value or score that follows an element's name in the reply. */
export function createElementScanHandler(
  type: 'hash' | 'set' | 'zset',
  formatContent?: (element: NamedElement) => Buffer | string,
): SlotHandler {
  return async ([key = noBytes, cursor, ...options], keyspace) => {
    if (!/^([+-]?\d{1,20})?$/.test(cursor?.toString('latin1') ?? ''))
      throw new CommandError('ERR invalid cursor');
    const collection = keyspace.find(key, type);
    // For a missing key, Redis does not validate the options either.
    if (collection === undefined) return pageReply([], 0);
    const { glob, count, omitsValues } = parseScanOptions(options, type);
    const { elements, next } = await collection.scan(Math.max(0, Number(cursor)), count);
    const { work } = keyspace;
    const items: Reply[] = [];
    await work.forEach(await glob.filter(elements, ({ name }) => name, work), (element) => {
      items.push(bulk(element.name));
      if (formatContent !== undefined && !omitsValues) items.push(bulk(formatContent(element)));
    });
    return pageReply(items, next);
  };
}

const pageReply = (items: readonly Reply[], next: number): Reply =>
  array([bulk(String(next)), array(items)]);
