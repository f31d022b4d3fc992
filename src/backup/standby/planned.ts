/** Waits for the point of a planned promotion, which has every write that was acknowledged before the command began. */
import { Unhealthy } from '../../runtime/command-errors.js';
import { pollUntil } from '../../runtime/retry.js';
import { BackupRepository } from '../format/repository.js';
import type { Choice } from '../points/choose-point.js';
import type { StandbySource } from './source.js';

const pollIntervalMs = 200;
/** A planned promotion waits for its point for this many intervals, plus `plannedWaitMs`. */
const plannedWaitIntervals = 6;
const plannedWaitMs = 120_000;

export interface PlannedWait {
  readonly source: StandbySource;
  /** The number of the newest point when the command began. */
  readonly newest: number;
  readonly intervalMs: number;
  /** Chooses the newest state that the standby can reach. */
  readonly chooseNewest: (repository: BackupRepository) => Promise<Choice>;
}

/**
 * Returns a restorable point that is at least the second new one, because the cut of the first may have
 * begun earlier (D737). Its cut must also have begun after this call, because the location may be a copy that lags.
 */
export async function waitForFinalPoint(wait: PlannedWait): Promise<Choice> {
  const { source, newest, intervalMs, chooseNewest } = wait;
  const { store, clock, warn } = source.repository;
  const startMs = clock.wallMs();
  let next = newest + 2;
  warn(`waiting for point ${next} or a later one, which has all writes until now`);
  const quiet = new BackupRepository(store, () => undefined, clock);
  const findFinalPoint = async (): Promise<Choice | undefined> => {
    if (!(await source.log.has(next))) return undefined;
    // After damage or a restart of the log, the next backup makes the points restorable again.
    const choice = await chooseNewest(quiet).catch((error: unknown) => {
      if (!(error instanceof Unhealthy)) throw error;
    });
    const header = choice?.kind === 'point' ? choice.point.header : undefined;
    if (header !== undefined && header.number >= next && header.takenMs > startMs)
      return choice ?? undefined;
    next = Math.max(next, header?.number ?? 0) + 1;
    return undefined;
  };
  const timeoutMs = plannedWaitIntervals * intervalMs + plannedWaitMs;
  const choice = await pollUntil(clock, { intervalMs: pollIntervalMs, timeoutMs }, findFinalPoint);
  if (choice !== undefined) return choice;
  throw new Unhealthy(
    'no restorable point has arrived whose cut began after this command: keep the source and quorate backup run ' +
      'running, check the clocks of this machine and of that command, and repeat this command',
  );
}
