/**
 * Turns the options of `list()` into a scan or a range. Sorting is never the default, because a scan is cheaper,
 * and can read at every level.
 */
import type { KeyValueMessage } from '../../../proto/messages.js';
import { invalid } from '../../runtime/errors.js';
import { intersectIntervals, toKeyInterval } from '../../slots/key-interval.js';
import { keySuccessor } from '../../slots/pins.js';
import { noKey } from '../../slots/slot.js';
import type { KeyListOptions } from './options.js';
import { encodeKey, toConsistencyFields, toOperationOptions, type Scope } from './scope.js';

/** Yields the converted entries. One that `convert` turns into undefined is skipped, and does not count for the limit. */
export async function* listEntries<Entry>(
  scope: Scope<unknown>,
  options: Partial<KeyListOptions>,
  usage: string,
  convert: (kv: KeyValueMessage) => Entry | undefined,
): AsyncGenerator<Entry, void> {
  let after: Uint8Array | undefined =
    options.after === undefined ? undefined : encodeKey(scope, options.after, usage);
  let [wanted, skipped] = [options.limit ?? Infinity, 0];
  for (let unread = 0; unread === 0;) {
    // The limit grows with the skipped keys, so that a long run of them takes few requests.
    unread = wanted + skipped;
    const part: ListingPart = { after, limit: unread === Infinity ? 0 : unread };
    for await (const { kvs = [] } of listPages(scope, options, usage, part))
      for (const kv of kvs) {
        unread--;
        after = kv.key;
        const entry = convert(kv);
        if (entry === undefined) skipped++;
        else {
          yield entry;
          if (--wanted === 0) return;
        }
      }
  }
}

interface ListingPart {
  readonly after: Uint8Array | undefined;
  /** The number of keys to read, or 0 for all. */
  readonly limit: number;
}

async function* listPages(
  scope: Scope<unknown>,
  options: Partial<KeyListOptions>,
  usage: string,
  { after, limit }: ListingPart,
): AsyncGenerator<{ readonly kvs?: readonly KeyValueMessage[] }, void> {
  const { reverse = false, keysOnly = false, level = 'linearizable' } = options;
  const prefix = encodeKey(scope, options.prefix ?? '', usage);
  const [start, end] = [options.start, options.end].map((key) =>
    key === undefined ? undefined : encodeKey(scope, key, usage),
  );
  const operation = toOperationOptions(scope, options);
  const needsOrder = reverse || start !== undefined || end !== undefined;
  if (needsOrder && options.sorted === false)
    throw invalid('reverse, start and end need a sorted listing: omit sorted: false');
  if (!needsOrder && options.sorted !== true) {
    const request = { prefix, limit, keysOnly, ...(after && { afterKey: after }) };
    yield* scope.client.scan({ ...request, ...toConsistencyFields(scope, options) }, operation);
    return;
  }
  if (level !== 'linearizable' || (options.maxStalenessMs ?? options.sessionToken) !== undefined)
    throw invalid('a sorted listing is linearizable: omit level, maxStalenessMs and sessionToken');
  const upperBound = reverse ? after : undefined;
  // No key is less than the empty one, but a range would take an empty bound as open.
  if (end?.length === 0 || upperBound?.length === 0) return;
  const bounds = toKeyInterval({ prefix, start, end });
  const rest = intersectIntervals(bounds, {
    start: after && !reverse ? keySuccessor(after) : noKey,
    end: upperBound ?? noKey,
  });
  yield* scope.client.range({ ...rest, limit, reverse, keysOnly }, operation);
}
