/**
 * Runs the loops of `quorate backup run`: one for backups and, with restore points, one for points and
 * one for their reports. Each loop has its own connections, so none waits for another. In particular,
 * points continue while the metadata group, which receives the reports, has no quorum.
 */
import type { Clock } from '../runtime/clock.js';
import { UsageError } from '../runtime/command-errors.js';
import { messageOf } from '../runtime/errors.js';
import { retry } from '../runtime/retry.js';
import { sleep } from '../runtime/waits.js';
import { TransientCutFailure } from './cut/cut.js';
import { PointRecorder } from './recording/point-recorder.js';
import type { PointCluster } from './recording/take-point.js';
import { BackupScheduler, type SchedulerOptions } from './scheduler.js';

/** The point loop reconnects after this time or a failure, which picks up renewed certificates and tokens. */
const connectionMsMax = 5 * 60_000;
/** Reports of points are at least this far apart, because each one changes the cluster's topology. */
const reportPauseMs = 5000;
/** The loops for backups and reports look at the state of the points this often. */
const pollMs = 500;
/** A restore point fails if a busy shard cannot open its snapshot during the brief write pause, so it is retried. */
const cutAttemptsMax = 3;
const cutRetryMsMax = 1000;

export interface ScheduleOptions extends Omit<SchedulerOptions, 'points' | 'wallMs'> {
  /** The time between two restore points, or undefined if they are off. */
  readonly pointIntervalMs: number | undefined;
  readonly clock: Pick<Clock, 'after' | 'monotonicMs' | 'wallMs'>;
}

/** Resolves when the signal is aborted. Rejects with UsageError for a failure that no retry can fix. */
export async function runScheduleLoops(schedule: ScheduleOptions): Promise<void> {
  const { pointIntervalMs: intervalMs, clock } = schedule;
  const failed = new AbortController();
  const options = { ...schedule, signal: AbortSignal.any([schedule.signal, failed.signal]) };
  const points =
    intervalMs === undefined ? undefined : new PointRecorder({ ...options, intervalMs });
  const scheduler = new BackupScheduler({ ...options, points, wallMs: () => clock.wallMs() });
  const loops = [repeatBackups(options, scheduler, points)];
  if (points !== undefined)
    loops.push(repeatPoints(options, points), repeatReports(options, scheduler, points));
  await Promise.all(loops.map((loop) => loop.catch((error: unknown) => failed.abort(error))));
  failed.signal.throwIfAborted();
}

async function repeatBackups(
  { clock, signal }: ScheduleOptions,
  scheduler: BackupScheduler,
  points: PointRecorder | undefined,
): Promise<void> {
  while (!signal.aborted) {
    const pauseMs = await scheduler.runRound();
    // If the points need a backup already, the pause is the backoff of a failed one, and must not be cut short.
    if (points === undefined || points.needsBackup) await sleep(clock, pauseMs, signal);
    else await sleepUntilBackupIsNeeded({ clock, signal }, pauseMs, points);
  }
}

async function sleepUntilBackupIsNeeded(
  { clock, signal }: Pick<ScheduleOptions, 'clock' | 'signal'>,
  pauseMsMax: number,
  points: PointRecorder,
): Promise<void> {
  const endMs = clock.monotonicMs() + pauseMsMax;
  while (!signal.aborted && !points.needsBackup && clock.monotonicMs() < endMs)
    await sleep(clock, pollMs, signal);
}

async function repeatPoints(options: ScheduleOptions, points: PointRecorder): Promise<void> {
  const { clock, signal, withCluster } = options;
  while (!signal.aborted)
    await withCluster((cluster) => takePoints(options, points, cluster)).catch((error: unknown) => {
      if (error instanceof UsageError) throw error;
      if (!signal.aborted) points.recordFailure(error);
      return sleep(clock, points.intervalMs, signal);
    });
}

/** Takes points over one connection, until one fails or the connection is due for renewal. */
async function takePoints(
  { clock, signal, openRepository }: ScheduleOptions,
  points: PointRecorder,
  cluster: PointCluster,
): Promise<void> {
  const repository = await openRepository();
  const endMs = clock.monotonicMs() + connectionMsMax;
  while (!signal.aborted && clock.monotonicMs() < endMs) {
    const nextMs = clock.monotonicMs() + points.intervalMs;
    await retry(
      clock,
      async () => {
        if (!signal.aborted) await points.takePoint(cluster, repository);
      },
      (error, failures) => {
        const hasTime = !signal.aborted && clock.monotonicMs() + cutRetryMsMax < nextMs;
        // Every attempt pauses writes, so points that keep failing get only one.
        const mayRetry = hasTime && failures < cutAttemptsMax && !points.isFailing;
        if (!mayRetry || !(error instanceof TransientCutFailure)) throw error;
        // Jitter keeps the retries from colliding with those of another process.
        return (cutRetryMsMax * (1 + cluster.access.random())) / 2;
      },
    );
    await sleep(clock, Math.max(0, nextMs - clock.monotonicMs()), signal);
  }
}

async function repeatReports(
  { clock, signal, withCluster, warn }: ScheduleOptions,
  scheduler: BackupScheduler,
  points: PointRecorder,
): Promise<void> {
  let reported = points.reportKey;
  let isFailing = false;
  while (!signal.aborted) {
    const { reportKey } = points;
    const isNew = reportKey !== reported;
    if (isNew)
      try {
        await withCluster((cluster) => scheduler.report(cluster));
        reported = reportKey;
        isFailing = false;
      } catch (error) {
        if (!isFailing)
          warn(`warning: the cluster gets no reports of restore points: ${messageOf(error)}`);
        isFailing = true;
      }
    await sleep(clock, isNew ? reportPauseMs : pollMs, signal);
  }
}
