/**
 * Lets one transaction PERSIST many keys while they expire one after another. It must commit although
 * a key expires during almost every attempt, and must not revive a key that a reader has seen expired.
 */
import type { SimRandom } from '../random.js';
import type { TxnCalls } from './txn-calls.js';
import type { TxnWorld } from './txn-world.js';

/** This leaves time to commit the keys, so that the race begins at the first expiry. */
const firstTtlMs = 300;

/** Returns whether the transaction was acknowledged and checked. */
export async function raceWithExpiry(
  { sim, coverage, nextNumber }: TxnWorld,
  calls: TxnCalls,
  random: SimRandom,
): Promise<boolean> {
  const keys = Array.from(
    { length: 12 },
    () => `{${random.pick(sim.plan.tags)}}brief${nextNumber()}`,
  );
  const gapMs = random.integer(3, 25);
  const sets = keys.map((key, n) => ['SET', key, 'v', 'PX', String(firstTtlMs + n * gapMs)]);
  const firstExpiry = calls.pause(firstTtlMs);
  if ((await calls.tryMulti(sets)) === undefined) return false;
  await firstExpiry;
  const [persisted, expired] = await Promise.all([
    calls.tryMulti(keys.map((key) => ['PERSIST', key])),
    findExpired(calls, keys, gapMs),
  ]);
  if (persisted === undefined) return false;
  const revived = keys.find((key, n) => persisted[n] === 1 && expired.includes(key));
  if (revived !== undefined) throw new Error(`${revived} was both persisted and seen expired`);
  const deleted = await calls.tryMulti(keys.map((key) => ['DEL', key]));
  if (deleted === undefined) return false;
  if (String(deleted) !== String(persisted))
    throw new Error(
      `${String(keys)}: PERSIST gave ${String(persisted)}, and DEL ${String(deleted)}`,
    );
  if (new Set(persisted).size > 1) coverage.count('some keys expired before PERSIST');
  return true;
}

/** Keeps reading the key that expires next, and returns those that were absent. */
async function findExpired(
  calls: TxnCalls,
  keys: readonly string[],
  gapMs: number,
): Promise<readonly string[]> {
  let count = 0;
  for (let reads = 0; reads < keys.length; reads++) {
    const replies = await calls.tryMulti([['GET', keys[count] ?? '']]);
    if (replies === undefined) break;
    if (replies[0] === null) count++;
    else await calls.pause(gapMs / 2);
  }
  return keys.slice(0, count);
}
