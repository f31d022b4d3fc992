/** Random parameters that the group simulator and the node simulator share. */
import type { SimRandom } from './random.js';

/** The probability that a run has a fault or operation, and the bounds for its mean interval. */
export type Frequency = readonly [probability: number, fromMs: number, toMs: number];

/** Chooses the kinds that a run has, and the mean interval of each in milliseconds. */
export function drawFrequencies<K extends string>(
  random: SimRandom,
  likely: Readonly<Record<K, Frequency>>,
): Map<K, number> {
  const drawn = new Map<K, number>();
  for (const kind in likely) {
    const [probability, fromMs, toMs] = likely[kind];
    if (random.chance(probability)) drawn.set(kind, random.between(fromMs, toMs));
  }
  return drawn;
}

/**
 * Returns the largest clock rate deviation that keeps leases safe: the fastest follower must not
 * reach its election timeout (minus one tick for rounding) before the slowest leader's lease
 * expires.
 */
export function skewMaxOf(electionTicks: number, leaseTicks: number): number {
  const ratio = (electionTicks - 1) / leaseTicks;
  return Math.max(0, (ratio - 1) / (ratio + 1)) * 0.95;
}
