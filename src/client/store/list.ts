/**
 * Turns the options of `list()` into a scan or a range. Sorting is never the default, because `after` must mean the
 * same position before and after a cluster upgrade.
 */
import type { KeyValueMessage } from '../../../proto/messages.js';
import { invalid } from '../../errors.js';
import { intersectIntervals, toKeyInterval } from '../../slots/key-interval.js';
import { keySuccessor } from '../../slots/pins.js';
import { noKey } from '../../slots/slot.js';
import type { ListOptions } from './options.js';
import { encodeKey, toConsistencyFields, toOperationOptions, type Scope } from './scope.js';

export async function* listPages(
  scope: Scope<unknown>,
  options: ListOptions,
  usage: string,
): AsyncGenerator<{ readonly kvs?: readonly KeyValueMessage[] }, void> {
  const { limit = 0, reverse = false, level = 'linearizable' } = options;
  const prefix = encodeKey(scope, options.prefix ?? '', usage);
  const [after, start, end] = [options.after, options.start, options.end].map((key) =>
    key === undefined ? undefined : encodeKey(scope, key, usage),
  );
  const operation = toOperationOptions(scope, options);
  const needsOrder = reverse || start !== undefined || end !== undefined;
  if (needsOrder && options.sorted === false)
    throw invalid('reverse, start and end need a sorted listing: omit sorted: false');
  if (!needsOrder && options.sorted !== true) {
    const request = { prefix, limit, ...(after && { afterKey: after }) };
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
  yield* scope.client.range({ ...rest, limit, reverse }, operation);
}
