import { slotOf, type KeyValueMessage } from '../../src/client/index.js';
import { encodeUtf8, type Actor } from './workload.js';

/**
 * Pages are small, so that slots can migrate and leaders can change between the pages of one scan.
 */
const pageBytes = 1000;

/** Returns all keys with a prefix. The prefix must be a hash tag, so that the keys share a slot. */
export async function scanPrefix(
  { kv, level }: Pick<Actor, 'kv' | 'level'>,
  prefix: string,
): Promise<readonly KeyValueMessage[]> {
  const found: KeyValueMessage[] = [];
  const request = {
    prefix: encodeUtf8(prefix),
    slot: slotOf(encodeUtf8(prefix)),
    pageBytes,
    level,
  };
  for await (const page of kv.scan(request)) found.push(...(page.kvs ?? []));
  return found;
}
