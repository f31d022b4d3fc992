/** What the wall clocks of a group's voters say about the time, when a minority of them may be wrong or unknown. */

/** Bounds in ms since 1970. Where all clocks of an odd number of voters are known, both are their median. */
export interface ClockRange {
  /** A majority of the clocks has reached this time. */
  readonly earliestMs: number;
  /** A majority of the clocks has not passed this time. */
  readonly latestMs: number;
}

/** Takes one reading for each voter, undefined if it is unknown. Without a majority of readings the range is unbounded. */
export function findClockRange(readings: readonly (number | undefined)[]): ClockRange {
  const majority = (readings.length >> 1) + 1;
  const known = readings.filter((ms) => ms !== undefined).sort((a, b) => a - b);
  return {
    earliestMs: known[known.length - majority] ?? Number.NEGATIVE_INFINITY,
    latestMs: known[majority - 1] ?? Number.POSITIVE_INFINITY,
  };
}
