/**
 * Detects whether a metric is still rising at the end of a run. It ignores noise and sawtooth
 * patterns, such as memory between garbage collections or a log between truncations.
 */

/**
 * Number of time windows into which a run is divided. Each window is longer than a periodic rise
 * and fall, such as a GC cycle, so its minimum (its floor) is the metric's baseline.
 */
const windowCount = 12;
const windowsInLastThird = windowCount / 3;

export interface GrowthTolerance {
  /** Growth in the last third below this fraction of the baseline is ignored. */
  readonly share: number;
  /** Growth below this absolute amount is ignored too. */
  readonly least: number;
}

export interface Trend {
  /** The metric's baseline before the last third of the run: the highest window minimum. */
  readonly before: number;
  /** The metric's minimum in the last window of the run. */
  readonly after: number;
  /** True if the metric was still growing by more than the tolerance at the end of the run. */
  readonly rises: boolean;
}

/**
 * Reports a rise if, in the last third of the run, each window's minimum exceeds the minimums of
 * all earlier windows. For a series without a trend, that has a probability of 1 in 11,880 (9 x 10
 * x 11 x 12), whatever the noise distribution. A series that converges to a limit also keeps
 * rising, but by shrinking amounts, which the tolerance filters out.
 */
export function computeTrend(samples: readonly number[], { share, least }: GrowthTolerance): Trend {
  if (samples.length < 2 * windowCount)
    throw new RangeError(
      `${samples.length} samples are too few to see a trend: ${2 * windowCount}`,
    );
  const floors = splitIntoWindows(samples).map((window) => Math.min(...window));
  const earlier = floors.slice(0, -windowsInLastThird);
  const before = Math.max(...earlier);
  const after = floors.at(-1) ?? before;
  let record = before;
  const areRecords = floors.slice(-windowsInLastThird).every((floor) => {
    const isRecord = floor > record;
    record = floor;
    return isRecord;
  });
  return { before, after, rises: areRecords && after - before > Math.max(least, share * before) };
}

export function splitIntoWindows<T>(samples: readonly T[]): readonly (readonly T[])[] {
  const findStart = (window: number): number => Math.floor((window * samples.length) / windowCount);
  return Array.from({ length: windowCount }, (_, n) =>
    samples.slice(findStart(n), findStart(n + 1)),
  );
}
