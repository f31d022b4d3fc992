/**
 * Predicts a job's undeclared keys with a reconnaissance run, as Calvin does, so that a round reads
 * them in a few calls instead of one by one. That run treats every key that is not loaded as
 * absent, and its result is discarded. For example, a script that deletes every key named in a list
 * still asks for all of them.
 *
 * Invariant: a wrong prediction costs only time, because the real run loads whatever it lacks.
 */
import { noKey } from '../../../slots/slot.js';
import type { LoadedKey, RoundJob, RoundReader } from '../job.js';

/** Stops a run that has fetched so many keys one by one that predicting the rest should be faster. */
export class PredictionDue extends Error {
  override readonly name = 'PredictionDue';
}

/** Returns the keys that `run` asks for and `reader` lacks, in order. A few may be repeated. */
export async function predictKeys(
  reader: RoundReader,
  job: RoundJob,
  run: (reader: RoundReader) => Promise<unknown>,
): Promise<readonly Uint8Array[]> {
  const first = reader.find(job.keys[0] ?? noKey);
  if (first === undefined) throw new Error('the round has not read the first key of a job');
  const absent: LoadedKey = { slot: first.slot, record: undefined };
  const missing: Uint8Array[] = [];
  const find = (key: Uint8Array): LoadedKey => {
    const found = reader.find(key);
    if (found === undefined) missing.push(key);
    return found ?? absent;
  };
  const refuse = (): Promise<never> => Promise.reject(new Error('a prediction loads no keys'));
  const loads = { load: refuse, loadHeads: refuse, prefetch: refuse };
  // Ignore errors: they come from a key wrongly treated as absent, or else recur in the real run.
  await run({
    time: reader.time,
    isFull: false,
    listOnce: (name, list) => reader.listOnce(name, list),
    // A wrong prediction must not stop the writers of all slots.
    holdSlots: (hashSlot) => (reader.holdsSlots(hashSlot) ? Promise.resolve([]) : refuse()),
    holdsSlots: (hashSlot) => reader.holdsSlots(hashSlot),
    signal: reader.signal,
    beginJob: () => undefined,
    pause: () => reader.pause(),
    find,
    discardQueries: () => undefined,
    ...loads,
  }).catch(() => undefined);
  return missing;
}
