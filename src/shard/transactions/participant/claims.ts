/** Orders the claims and rounds that compete for a participant's slots. */
import { isHeavyRound, type RoundId } from '../../apply/transactions/part.js';
import type { Claim } from '../calls.js';

/** Orders claims by priority, with the older one first. Readers have no claim and come before all. */
export function compareClaims(a: Claim | undefined, b: Claim | undefined): number {
  if (a === undefined || b === undefined) return Number(b === undefined) - Number(a === undefined);
  return a.arrivedAtMs - b.arrivedAtMs || toLaneKey(a.round) - toLaneKey(b.round);
}

/** Numbers the lanes of all coordinators, with each heavy lane before its light one. */
export function toLaneKey(round: RoundId): number {
  return 2 * round.shard + (isHeavyRound(round) ? 0 : 1);
}

/** Orders two rounds of one lane by their start. */
export function compareRounds(a: RoundId, b: RoundId): number {
  return a.generation - b.generation || a.term - b.term || a.counter - b.counter;
}
