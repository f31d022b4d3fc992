/**
 * Coordinates the restore points of `quorate backup run` with its backups. The two run concurrently,
 * and share a mutex only while a point is taken. So no upload, scrub or prune delays a point.
 *
 * Points pause while they could never be restored, as after a failed first backup. `needsBackup` then
 * tells the backup scheduler to take a backup at once.
 */
import type { RecordBackupRequest } from '../../../proto/messages.js';
import { toReportLine } from '../../overview/backup-report.js';
import type { Clock } from '../../runtime/clock.js';
import { messageOf } from '../../runtime/errors.js';
import { Semaphore } from '../../runtime/semaphore.js';
import { retryCut, scheduledRetryMs, TransientCutFailure } from '../cut/cut.js';
import { UnreadablePoint, type PointHeader } from '../format/point-file.js';
import { countUp, PointLog } from '../points/point-log.js';
import type { BackupRepository } from '../format/repository.js';
import { readCatalog, surveyPoints } from '../points/survey.js';
import { LogTail } from './log-tail.js';
import { toConfirmation, type Confirmation } from './point-checksums.js';
import {
  takeBackupPoint,
  takePoint,
  type BackupPoint,
  type PointCluster,
  type PointContext,
} from './take-point.js';

/** A point normally pauses the writes of a shard for at most this long. */
const shortBarrierMs = 200;
/** While points keep failing, one attempt in each `longBarrierPeriodMs` may pause writes for this long. */
const longBarrierMs = 1000;
const longBarrierPeriodMs = 60_000;
/** Points count as failing after this many failures in a row, so that an election raises no alert. */
const toleratedFailures = 3;
/** While points keep failing, the warning is repeated this often. */
const warningPeriodMs = 60_000;

export type PointReport = Pick<
  RecordBackupRequest,
  'pointIntervalMs' | 'pointNumber' | 'pointTakenMs' | 'pointFailure'
>;

export interface RecorderOptions {
  readonly intervalMs: number;
  readonly clock: Pick<Clock, 'monotonicMs'>;
  readonly signal: AbortSignal;
  readonly warn: (line: string) => void;
}

export class PointRecorder {
  readonly intervalMs: number;
  private readonly options: RecorderOptions;
  private readonly tail = new LogTail();
  private readonly tailMutex = new Semaphore(1);
  private readonly surveyMutex = new Semaphore(1);
  private hasSurveyed = false;
  private confirmation: Confirmation | undefined;
  /** True while this process writes the backup of a point, which will make the later points restorable. */
  private isBackingUp = false;
  /** The number of a point that must restart the log, and so must be taken for a backup. */
  private restartNumber: number | undefined;
  private failures = 0;
  private failure = '';
  private lastLongBarrierMs = -Infinity;
  private lastWarningMs = -Infinity;

  constructor(options: RecorderOptions) {
    this.options = options;
    this.intervalMs = options.intervalMs;
  }

  /** True if no further point can become restorable without a new backup. */
  get needsBackup(): boolean {
    const { nextNumber, state, isRestorable } = this.tail;
    if (this.restartNumber === nextNumber) return true;
    return this.hasSurveyed && (state === undefined || (!isRestorable && !this.isBackingUp));
  }

  get isFailing(): boolean {
    return this.failure !== '';
  }

  /** Identifies the newest restorable point and the current error. The cluster gets a report whenever it changes. */
  get reportKey(): string {
    return `${this.tail.restorable?.hash ?? ''} ${this.failure}`;
  }

  /** Returns the report for the cluster with this identity, which never names another cluster's point. */
  describe(identity: string | undefined): PointReport {
    const newest = this.tail.restorable;
    const restorable = newest?.identity === (identity ?? newest?.clusterId) ? newest : undefined;
    return {
      pointIntervalMs: this.intervalMs,
      pointNumber: restorable?.number ?? 0,
      pointTakenMs: restorable?.cutEndMs ?? 0,
      pointFailure: this.failure,
    };
  }

  /** Takes the next point, unless points wait for a backup. The caller passes a rejection to `recordFailure`. */
  async takePoint(cluster: PointCluster, repository: BackupRepository): Promise<void> {
    const { tail } = this;
    const { warn } = this.options;
    if (!this.hasSurveyed) await this.survey(repository);
    await this.tailMutex.run(async () => {
      // A log that has become unreadable may return, for example when its disk is mounted again.
      if (tail.state === undefined && tail.restorable !== undefined) await tail.refresh(repository);
      if (this.needsBackup) return;
      const outcome = await takePoint(
        this.createContext(cluster, repository),
        this.chooseBarrierMs(),
      );
      if (outcome.kind === 'restartNeeded') {
        if (tail.state !== undefined) this.restartNumber = tail.nextNumber;
        warn(`warning: restore points wait for a new backup, because ${outcome.reason}`);
      } else if (this.isFailing) warn('restore points have resumed');
      this.failures = 0;
      this.failure = '';
    });
  }

  recordFailure(error: unknown): void {
    const { clock, warn } = this.options;
    if (++this.failures < toleratedFailures) return;
    const isNew = !this.isFailing;
    this.failure = toReportLine(
      error instanceof TransientCutFailure ? error.problem : messageOf(error),
    );
    if (!isNew && clock.monotonicMs() - this.lastWarningMs < warningPeriodMs) return;
    this.lastWarningMs = clock.monotonicMs();
    warn(`warning: the last ${this.failures} restore points have failed: ${this.failure}`);
  }

  /** Takes the point for a backup. If that succeeds, the caller must later call `endBackup`. */
  beginBackup(cluster: PointCluster, repository: BackupRepository): Promise<BackupPoint> {
    const { access } = cluster;
    const pause = async (ms: number): Promise<void> => {
      // Jitter keeps the retries from colliding with the points of another process every time.
      await access.sleep(ms * access.random());
      this.options.signal.throwIfAborted();
    };
    return retryCut(access, { retryForMs: scheduledRetryMs, pause }, () =>
      this.tailMutex.run(async () => {
        const point = await takeBackupPoint(this.createContext(cluster, repository), {
          arePointsFailing: this.isFailing,
        });
        this.isBackingUp = true;
        return point;
      }),
    );
  }

  endBackup(): void {
    this.isBackingUp = false;
  }

  /** Finds the newest restorable point. A survey lists the log, so it is not done for each point. */
  survey(repository: BackupRepository): Promise<void> {
    const { tail } = this;
    const log = new PointLog(repository.store);
    return this.surveyMutex.run(async () => {
      const catalog = await readCatalog(repository);
      const base = catalog.backups.findLast(({ damage }) => damage === undefined);
      this.confirmation = base && toConfirmation(await repository.readListedManifest(base.name));
      const points = base ? await surveyPoints(repository, { from: base.number, catalog }) : [];
      const newest = points.findLast((point) => point.base !== undefined)?.header;
      const isUnbroken = newest !== undefined && newest === points.at(-1)?.header;
      await this.tailMutex.run(async () => {
        tail.reserveNumber(catalog.backups.at(-1)?.number ?? 0);
        await tail.refresh(repository);
        // More points may have been stored since the log was listed.
        tail.restorable = isUnbroken
          ? await findChainEnd(log, newest, tail.nextNumber - 1)
          : newest;
      });
      this.hasSurveyed = true;
    });
  }

  private chooseBarrierMs(): number {
    const nowMs = this.options.clock.monotonicMs();
    const isTooSoon = nowMs - this.lastLongBarrierMs < longBarrierPeriodMs;
    if (this.failures < toleratedFailures || isTooSoon) return shortBarrierMs;
    this.lastLongBarrierMs = nowMs;
    return longBarrierMs;
  }

  private createContext(cluster: PointCluster, repository: BackupRepository): PointContext {
    const { tail, confirmation } = this;
    return { ...this.options, cluster, repository, tail, confirmation };
  }
}

/** Follows the hash chain from `first` up to point `last`, and returns the last point before a break. */
async function findChainEnd(log: PointLog, first: PointHeader, last: number): Promise<PointHeader> {
  let end = first;
  for await (const header of log.readHeaders(countUp(first.number + 1, last))) {
    if (header instanceof UnreadablePoint || header.previousHash !== end.hash) break;
    end = header;
  }
  return end;
}
