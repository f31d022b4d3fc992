/** Builds array replies of any length. The functions return a promise only if they yield. */
import { mapAwaitable, type Awaitable } from '../../../runtime/awaitable.js';
import { cheapStepUnits, type WorkMeter } from '../../../shard/values/work-meter.js';
import { array, bulkOrNil, type Reply } from '../../protocol/reply.js';

export function arrayReply<T>(
  work: WorkMeter,
  items: readonly T[],
  toReply: (item: T) => Reply,
  units = cheapStepUnits,
): Awaitable<Reply> {
  return mapAwaitable(work.map(items, toReply, units), array);
}

export function bulksReply(
  work: WorkMeter,
  values: readonly (Uint8Array | undefined)[],
): Awaitable<Reply> {
  return arrayReply(work, values, bulkOrNil);
}
