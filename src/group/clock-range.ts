/**
 * Fault-tolerant clock agreement: bounds the current time by the wall clocks of a group's voters.
 *
 * Invariant: a minority of wrong clocks cannot move the range beyond the correct ones. For example,
 * the readings 100, 101 and 9000 give the range [101, 101].
 */

/**
 * Bounds on the current time, in Unix ms. If the number of voters is odd and all their clocks are
 * known, both bounds equal the median.
 */
export interface ClockRange {
  /** A lower bound: a majority of the clocks shows this time or a later one. */
  readonly earliestMs: number;
  /** An upper bound: a majority of the clocks shows this time or an earlier one. */
  readonly latestMs: number;
}

/**
 * Computes bounds on the current time from one wall-clock reading per voter, which is undefined if
 * unknown. Without readings from a majority, the range is unbounded.
 */
export function findClockRange(readings: readonly (number | undefined)[]): ClockRange {
  const majority = (readings.length >> 1) + 1;
  const known = readings.filter((ms) => ms !== undefined).sort((a, b) => a - b);
  return {
    earliestMs: known[known.length - majority] ?? Number.NEGATIVE_INFINITY,
    latestMs: known[majority - 1] ?? Number.POSITIVE_INFINITY,
  };
}
