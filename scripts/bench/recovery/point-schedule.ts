/** Runs `quorate backup run` with restore points for the benchmarks, and fits their rounds to its interval. */
import { PointLog } from '../../../src/backup/points/point-log.js';
import type { PointHeader } from '../../../src/backup/format/point-file.js';
import { DirectoryStore } from '../../../src/backup/stores/store.js';
import type { RoundOptions } from '../compare/rounds.js';
import { withSystem } from '../stores/compared-store.js';
import { withCommand, type MeasuredCommand } from './measured-command.js';

const referenceIntervalSeconds = 10;
/** `quorate backup run` accepts no shorter interval. */
const intervalSecondsMin = 1;

export interface PointTiming {
  readonly intervalSeconds: number;
  /** The duration of a round is a multiple of the interval, so every round pays for as many points. */
  readonly roundSeconds: number;
}

export function choosePointTiming({ seconds, scale }: RoundOptions): PointTiming {
  const scaled = Math.round(referenceIntervalSeconds * Math.min(1, scale));
  const intervalSeconds = Math.max(intervalSecondsMin, scaled);
  const intervals = Math.ceil(seconds / referenceIntervalSeconds);
  return { intervalSeconds, roundSeconds: intervals * intervalSeconds };
}

/** Runs `use` with an empty backup location, which is removed afterwards. */
export function withLocation<Result>(use: (location: string) => Promise<Result>): Promise<Result> {
  return withSystem(
    (location) => Promise.resolve({ location, stop: () => Promise.resolve() }),
    ({ location }) => use(location),
  );
}

/** Takes points while `use` runs, which begins when the first backup is complete. */
export function withPoints<Result>(
  endpoints: readonly string[],
  location: string,
  { intervalSeconds }: PointTiming,
  use: (backupRun: MeasuredCommand) => Promise<Result>,
): Promise<Result> {
  const args = ['backup', 'run', location, '--point-every', `${intervalSeconds}s`];
  return withCommand(args, endpoints, async (backupRun) => {
    await backupRun.waitForFirstResult();
    return use(backupRun);
  });
}

export async function readPointHeaders(location: string): Promise<readonly PointHeader[]> {
  const log = new PointLog(new DirectoryStore(location));
  const headers: PointHeader[] = [];
  for (const number of (await log.list()).numbers) headers.push(await log.readHeader(number));
  return headers;
}

/** Returns the longest time without a new point, from the first point until `endMs`. */
export function findLongestGapSeconds(
  points: readonly Pick<PointHeader, 'takenMs'>[],
  endMs: number,
): number {
  const gapsMs = points.map(({ takenMs }, n) => (points[n + 1]?.takenMs ?? endMs) - takenMs);
  return Math.max(...gapsMs) / 1000;
}
