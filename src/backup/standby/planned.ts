/** Closes the primary for a planned promotion, and waits for a point that has every write which it has acknowledged. */
import type { TopologyReply } from '../../../proto/messages.js';
import { Unhealthy, UsageError } from '../../runtime/command-errors.js';
import { pollUntil } from '../../runtime/retry.js';
import { ignoreUnreadable } from '../format/point-file.js';
import { BackupRepository } from '../format/repository.js';
import type { Choice } from '../points/choose-point.js';
import type { PlannedPrimary } from './primary.js';
import type { StandbySource } from './source.js';

const pollIntervalMs = 200;
/** A planned promotion waits for each of its two points for this many intervals, plus `plannedWaitMs`. */
const plannedWaitIntervals = 6;
const plannedWaitMs = 120_000;

/** The two clusters of a planned promotion. */
export interface PlannedMove {
  readonly primary: PlannedPrimary;
  readonly standby: TopologyReply;
}

export interface PlannedWait {
  readonly source: StandbySource;
  /** The number of the newest restore point in the backup location when `standby promote` started. */
  readonly newest: number;
  readonly intervalMs: number;
  /** Chooses the newest state that the standby can reach. */
  readonly chooseNewest: (repository: BackupRepository) => Promise<Choice>;
  /** Undefined if the command does not name the primary. */
  readonly move: PlannedMove | undefined;
  /** A dry run leaves the primary open. */
  readonly isDryRun: boolean;
}

/**
 * Returns a restorable point that has reached the end of the closed primary's logs. The primary stays open
 * until a first new point shows that points arrive. The cut of that one may have begun earlier, so it is not used.
 */
export async function waitForFinalPoint(wait: PlannedWait): Promise<Choice> {
  const { source, newest, intervalMs, chooseNewest, move } = wait;
  if (move === undefined)
    throw new UsageError(
      '--planned closes the primary, so add --primary with its client addresses: see the upgrade steps of 0.7.0 in docs/CHANGELOG.md',
    );
  const { primary, standby } = move;
  const { store, clock, warn } = source.repository;
  const polling = {
    intervalMs: pollIntervalMs,
    timeoutMs: plannedWaitIntervals * intervalMs + plannedWaitMs,
  };
  await primary.check(source.identity, standby);
  warn(`waiting for point ${newest + 1}, which shows that points arrive`);
  if ((await pollUntil(clock, polling, () => source.log.has(newest + 1))) !== true)
    throw createTimeoutError('no new point has arrived');
  if (!wait.isDryRun) {
    await primary.close(standby.identity ?? '');
    warn('the primary is closed, and refuses clients');
  }
  const isAtEnd = await primary.readEnd();
  let next = newest + 2;
  warn(`waiting for point ${next} or a later one, which has all writes until now`);
  const quiet = new BackupRepository(store, () => undefined, clock);
  const isFinal = async (number: number): Promise<boolean> => {
    const state = await source.log.readState(number).catch(ignoreUnreadable);
    return state !== undefined && isAtEnd(state);
  };
  const findFinalPoint = async (): Promise<Choice | undefined> => {
    if (!(await source.log.has(next))) return undefined;
    // After damage or a restart of the log, the next backup makes the points restorable again.
    const choice = await chooseNewest(quiet).catch((error: unknown) => {
      if (!(error instanceof Unhealthy)) throw error;
    });
    const number = choice?.kind === 'point' ? (choice.point.header?.number ?? 0) : 0;
    if (number >= next && (await isFinal(number))) return choice ?? undefined;
    next = Math.max(next, number) + 1;
    return undefined;
  };
  const choice = await pollUntil(clock, polling, findFinalPoint);
  if (choice !== undefined) return choice;
  throw createTimeoutError("no restorable point has reached the end of the primary's logs");
}

function createTimeoutError(problem: string): Unhealthy {
  return new Unhealthy(
    `${problem}: keep quorate backup run running, check that its points arrive in this location, and repeat this command`,
  );
}
