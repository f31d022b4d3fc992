/**
 * Spreads periodic work evenly over its period without storing any state. Each item has a fixed
 * phase, such as a time of the week, and is due in the run whose interval contains that time.
 */

/** The time from the previous run to this one, in Unix milliseconds. */
export interface RunInterval {
  readonly sinceMs: number;
  readonly untilMs: number;
}

export function isDue(
  phaseMs: number,
  periodMs: number,
  { sinceMs, untilMs }: RunInterval,
): boolean {
  const countTurns = (timeMs: number): number => Math.floor((timeMs - phaseMs) / periodMs);
  return countTurns(untilMs) > countTurns(sinceMs);
}

/** Returns true if a pack is due in this run. Its phase is derived from its hash. */
export function isPackDue(sha256: string, periodMs: number, interval: RunInterval): boolean {
  return isDue(Number.parseInt(sha256.slice(0, 12), 16) % periodMs, periodMs, interval);
}
