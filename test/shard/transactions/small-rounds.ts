import type { RoundLimits } from '../../../src/shard/transactions/round-limits.js';
import { keyOn } from './world.js';

/** With these limits, a job of five keys is heavy and staged, and three shards get pieces of one key. */
export const smallRounds: RoundLimits = {
  lightKeysMax: 4,
  entryRecordsMax: 4,
  entryBytesMax: 4096,
  pieceRecordsMax: 3,
  pieceBytesMax: 4096,
};

/** Returns a key in the slot of `key`. */
export function besideKey(key: string, name: string | number = 'other'): string {
  return `{${key}}${name}`;
}

/** Returns three keys in one slot of each shard. */
export function listLargeKeys(shards: readonly number[] = [1, 2, 3]): string[] {
  return shards.flatMap((shard) => [1, 2, 3].map((n) => besideKey(keyOn(shard), n)));
}
