/** Waits for the point of a planned promotion, which has every write that was acknowledged before the command began. */
import { formatDuration } from '../../overview/format.js';
import { Unhealthy } from '../../runtime/command-errors.js';
import { pollUntil } from '../../runtime/retry.js';
import { ignoreUnreadable, type PointHeader } from '../format/point-file.js';
import { BackupRepository } from '../format/repository.js';
import type { Choice } from '../points/choose-point.js';
import type { PrimaryCheck } from './primary-check.js';
import type { StandbySource } from './source.js';

const pollIntervalMs = 200;
/** A planned promotion waits for its point for this many intervals, plus `plannedWaitMs`. */
const plannedWaitIntervals = 6;
const plannedWaitMs = 120_000;
/** Without the primary, the clock of `backup run` may be this far ahead of the command's. */
const clockMarginMs = 2000;

export interface PlannedWait {
  readonly source: StandbySource;
  /** The number of the newest restore point in the backup location when `standby promote` started. */
  readonly newest: number;
  readonly intervalMs: number;
  /** Chooses the newest state that the standby can reach. */
  readonly chooseNewest: (repository: BackupRepository) => Promise<Choice>;
  readonly primary: PrimaryCheck | undefined;
}

/** Decides whether a point is late enough, because the location may be a copy that lags. */
interface FinalPointRule {
  /**
   * `waitForFinalPoint` calls this before it looks for a new point. It returns false if it is too early to
   * look, and throws if the promotion must be refused.
   */
  mayPoll(): boolean;
  isFinal(header: PointHeader): Promise<boolean>;
  /** The end of the timeout's error message, which begins with "no restorable point has arrived". */
  readonly timeoutMessage: string;
}

/**
 * Returns a restorable point that is at least the second new one, because the cut of the first may have
 * begun earlier (D737). It must also have reached the primary's logs, or else be dated after this call.
 */
export async function waitForFinalPoint(wait: PlannedWait): Promise<Choice> {
  const { source, newest, intervalMs, chooseNewest, primary } = wait;
  const { store, clock, warn } = source.repository;
  const rule = primary ? await createPrimaryRule(source, primary) : createTimeRule(source);
  let next = newest + 2;
  warn(`waiting for point ${next} or a later one, which has all writes until now`);
  const quiet = new BackupRepository(store, () => undefined, clock);
  const findFinalPoint = async (): Promise<Choice | undefined> => {
    if (!rule.mayPoll() || !(await source.log.has(next))) return undefined;
    // After damage or a restart of the log, the next backup makes the points restorable again.
    const choice = await chooseNewest(quiet).catch((error: unknown) => {
      if (!(error instanceof Unhealthy)) throw error;
    });
    const header = choice?.kind === 'point' ? choice.point.header : undefined;
    if (header !== undefined && header.number >= next && (await rule.isFinal(header)))
      return choice ?? undefined;
    next = Math.max(next, header?.number ?? 0) + 1;
    return undefined;
  };
  const timeoutMs = plannedWaitIntervals * intervalMs + plannedWaitMs;
  const choice = await pollUntil(clock, { intervalMs: pollIntervalMs, timeoutMs }, findFinalPoint);
  if (choice !== undefined) return choice;
  throw new Unhealthy(`no restorable point has arrived ${rule.timeoutMessage}`);
}

async function createPrimaryRule(
  { identity, log }: StandbySource,
  primary: PrimaryCheck,
): Promise<FinalPointRule> {
  await primary.start(identity);
  return {
    mayPoll: () => primary.checkWatch(),
    isFinal: async ({ number }) => {
      const state = await log.readState(number).catch(ignoreUnreadable);
      return state !== undefined && primary.hasReached(state);
    },
    timeoutMessage:
      "that has reached the end of the primary's logs: keep quorate backup run running, check that its points " +
      'arrive in this location, and repeat this command',
  };
}

function createTimeRule({ repository: { clock, warn }, log }: StandbySource): FinalPointRule {
  const startMs = clock.wallMs();
  let hasReportedLag = false;
  warn(
    'warning: without --primary, this command cannot check that the writers have stopped, and only the clocks ' +
      'of this machine and of quorate backup run show whether the location lags',
  );
  const warnOfDoubts = async ({ number, takenMs, written }: PointHeader): Promise<void> => {
    const aheadMs = takenMs - clock.wallMs();
    if (aheadMs > clockMarginMs)
      warn(
        `warning: the clock of quorate backup run is at least ${formatDuration(aheadMs)} ahead of this machine's, ` +
          `so point ${number} may lack writes if the location is a copy that lags`,
      );
    // A point stores the changes since the previous one. Expiry causes deletions, so they prove nothing.
    const previous = await log.readHeader(number - 1).catch(ignoreUnreadable);
    if (written > 0 && previous !== undefined && previous.takenMs > startMs)
      warn(
        `warning: point ${number} has records that were written after this command began: unless expiry or a ` +
          'migration wrote them, writers are still running, and their later writes stay on the primary',
      );
  };
  return {
    mayPoll: () => true,
    isFinal: async (header) => {
      if (header.takenMs > startMs + clockMarginMs) {
        await warnOfDoubts(header);
        return true;
      }
      const lagMs = startMs - header.takenMs;
      if (lagMs > 0 && !hasReportedLag) {
        hasReportedLag = true;
        warn(
          `point ${header.number} is dated ${formatDuration(lagMs)} before this command, so the location lags or ` +
            'the clocks differ: waiting for a later point',
        );
      }
      return false;
    },
    timeoutMessage:
      'whose cut began after this command: keep the source and quorate backup run running, and repeat this ' +
      'command with --primary, or after checking the clocks of this machine and of that command',
  };
}
