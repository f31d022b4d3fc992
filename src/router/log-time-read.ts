/** Serves a read that asks for the shard's log time, which only the leader knows. */
import type { Call } from '../shard/base/call.js';
import type { ReadResult, Shard } from '../shard/shard.js';
import type { KvError } from '../runtime/errors.js';
import { notLeaderError } from './forwarding/delivery-errors.js';
import type { Level } from './messages/read-level.js';

interface LogTimeRead {
  readonly keys: readonly Uint8Array[];
  readonly level: Level;
  readonly call: Call;
  readonly withoutValue?: boolean;
}

/**
 * Reads the keys and the log time. Before its first write, a client asks for the time alone, with
 * that write's key and `withoutValue`. A collection under the key then counts as missing.
 */
export function readWithLogTime(
  shard: Pick<Shard, 'read'>,
  { keys, level, call, withoutValue = false }: LogTimeRead,
  done: (error: KvError | undefined, result: ReadResult | undefined) => void,
): void {
  const respond: typeof done = (error, result) => {
    // A newly elected or deposed leader has no log time (0), so treat it as not the leader.
    if (result?.logTimeMs === 0) done(notLeaderError(undefined, undefined), undefined);
    else done(error, result);
  };
  shard.read(keys, level, call, (error, result) => {
    if (!withoutValue || error?.code !== 'KV_WRONG_TYPE') respond(error, result);
    else
      shard.read([], level, call, (failure, timeOnly) => {
        respond(failure, timeOnly && { ...timeOnly, positionsAt: () => [] });
      });
  });
}
