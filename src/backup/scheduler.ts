/**
 * Decides what `quorate backup run` does next. When the newest backup is older than the interval,
 * a round scrubs the repository, takes a backup, prunes, and reports to the cluster. The repository
 * is the only durable state, so the process can be killed at any time. With restore points, a
 * backup uses the cut of a point, and is also due whenever the points cannot continue without one.
 */
import type { RecordBackupRequest } from '../../proto/messages.js';
import { UsageError } from '../runtime/command-errors.js';
import { messageOf } from '../runtime/errors.js';
import { encodeBackupFailure } from '../overview/backup-report.js';
import { attemptLeaseMs, readLeaseState } from './writing/attempt.js';
import type { Manifest } from './format/manifest.js';
import { pruneBackups, sweepLeftovers, type PruneResult } from './retention/prune.js';
import type { BackupRepository, RepositoryHealth } from './format/repository.js';
import type { PointRecorder } from './recording/point-recorder.js';
import type { PointCluster } from './recording/take-point.js';
import { crossCheck } from './retention/cross-check.js';
import { findPointDamage } from './retention/point-health.js';
import type { Cut } from './cut/slot-source.js';
import { scrubRepository, type ScrubResult } from './retention/scrub.js';
import type { WriteOptions, WrittenBackup } from './writing/write-backup.js';

const retryMsMin = 5000;
/**
 * The longest pause between rounds. It bounds the time until a repaired repository or a changed
 * clock is noticed.
 */
const pauseMsMax = 15 * 60_000;

/** The connection to the cluster that one round uses. */
export interface ScheduledCluster extends PointCluster {
  readonly identity: string | undefined;
  /** Writes a backup of `cut`, or else of a new cut, and closes that cut. */
  takeBackup(
    repository: BackupRepository,
    options: WriteOptions,
    cut?: Cut,
  ): Promise<WrittenBackup>;
  report(request: RecordBackupRequest): Promise<void>;
}

export interface SchedulerOptions {
  readonly intervalMs: number;
  readonly keep: number;
  readonly keepDaily: number;
  /** The recorder of restore points, unless they are off. */
  readonly points?: PointRecorder | undefined;
  readonly signal: AbortSignal;
  /** Connects for one round. Each round connects anew, which picks up renewed certificates. */
  readonly withCluster: (run: (cluster: ScheduledCluster) => Promise<void>) => Promise<void>;
  readonly openRepository: () => Promise<BackupRepository>;
  readonly wallMs: () => number;
  readonly onScrubbed: (result: ScrubResult) => void;
  readonly onPruned: (result: PruneResult) => void;
  readonly warn: (line: string) => void;
}

export class BackupScheduler {
  private readonly options: SchedulerOptions;
  /** The newest backup, unless it is damaged or from another cluster. */
  private latest: Pick<Manifest, 'takenMs'> | undefined;
  private health: RepositoryHealth = { lastGood: undefined, damaged: [] };
  /**
   * The result of the last scrub, until a manifest records it. It is kept so that the retry of a
   * failed backup does not read the packs again.
   */
  private scrub: ScrubResult | undefined;
  /** False only if the last attempt was made by this process, and succeeded. */
  private mayHaveLeftovers = true;
  /** The name of this process's last attempt, whose marker an outage may have left behind. */
  private lastAttempt: string | undefined;
  private mayPrune = false;
  /** Why the last round failed, or '' if it succeeded. Every report repeats this text. */
  private failure = '';
  /** Describes the damage to retained restore points, if there is any. */
  private pointDamage: string | undefined;
  private crossCheckFailure = '';
  private hasAnnounced = false;
  private retryMs = retryMsMin;

  constructor(options: SchedulerOptions) {
    this.options = options;
  }

  /**
   * Does what is due, and returns the pause before the next round. Rejects only with UsageError,
   * for a failure that no retry can fix, such as a repository of another cluster.
   */
  async runRound(): Promise<number> {
    const { withCluster, intervalMs, points, signal, warn } = this.options;
    try {
      await withCluster((cluster) => this.workAndReport(cluster));
      this.retryMs = retryMsMin;
      const pointWaitMs = points?.needsBackup === true ? retryMsMin : Infinity;
      return Math.min(this.computeWaitMs(), pointWaitMs, pauseMsMax);
    } catch (error) {
      if (signal.aborted) return 0;
      if (error instanceof UsageError) throw error;
      const backoffMs = Math.min(this.retryMs, intervalMs, pauseMsMax);
      this.retryMs = 2 * backoffMs;
      // The retries of a failed prune or report must not delay the next backup.
      const waitMs = this.computeWaitMs();
      const pauseMs = waitMs > 0 ? Math.min(backoffMs, waitMs) : backoffMs;
      warn(`warning: ${messageOf(error)}; retrying in ${Math.ceil(pauseMs / 1000)} s`);
      return pauseMs;
    }
  }

  private async workAndReport(cluster: ScheduledCluster): Promise<void> {
    // A failed report is only a warning here, so that backups go on while the metadata group, which
    // receives the reports, has no quorum.
    const tryReport = (): Promise<void> =>
      this.report(cluster).catch((error: unknown) => {
        this.options.warn(`warning: the cluster did not get the report: ${messageOf(error)}`);
      });
    // The cluster must expect backups even if the first access to the repository never returns.
    if (!this.hasAnnounced) await tryReport();
    try {
      await this.doDueWork(cluster);
    } catch (error) {
      if (this.options.signal.aborted) throw error;
      this.failure = messageOf(error);
      await tryReport();
      throw error;
    }
    this.failure = '';
    await this.report(cluster);
  }

  private async doDueWork(cluster: ScheduledCluster): Promise<void> {
    const { openRepository, keep, keepDaily, points, onPruned } = this.options;
    const repository = await openRepository();
    const lastName = (await repository.listCompleteBackups()).at(-1);
    const intact = await repository.findNewestIntact();
    const newest = intact?.manifest;
    this.health = await repository.assessBackups();
    // A backup is due at once if the last one is damaged, and a full one if its manifest is.
    // It is also due after another cluster's, but `writeBackup` then refuses the repository.
    const isLastIntact = intact?.name === lastName;
    const isLastGood = isLastIntact && intact?.fileDamage === undefined;
    this.latest = isLastGood && newest?.identity === cluster.identity ? newest : undefined;
    await this.surveyPoints(repository);
    if (this.computeWaitMs() === 0 || points?.needsBackup === true) {
      const isForeign = newest?.identity !== undefined && newest.identity !== cluster.identity;
      if (this.mayHaveLeftovers && !isForeign) await this.sweep(repository);
      await this.backUp(cluster, repository, newest, isLastIntact);
    }
    // Only a new, verified backup permits deleting older ones. While any manifest is damaged,
    // the prune fails without deleting anything, and its error reports the damage.
    if (!this.mayPrune) return;
    try {
      onPruned(await pruneBackups(repository, keep, keepDaily));
    } catch (error) {
      throw new Error(`old backups cannot be pruned: ${messageOf(error)}`, { cause: error });
    }
    this.mayPrune = false;
    if (this.health.damaged.length > 0) this.health = await repository.assessBackups();
    await this.surveyPoints(repository);
  }

  /**
   * Looks for damaged points, and for the newest restorable one. A failure only prints a warning, because
   * backups must continue while the points cannot be read.
   */
  private async surveyPoints(repository: BackupRepository): Promise<void> {
    const { points } = this.options;
    if (points === undefined) return;
    try {
      this.pointDamage = await findPointDamage(repository);
      await points.survey(repository);
    } catch (error) {
      this.warnOrRethrow('the restore points cannot be checked', error);
    }
  }

  private warnOrRethrow(problem: string, error: unknown): void {
    if (error instanceof UsageError || this.options.signal.aborted) throw error;
    this.options.warn(`warning: ${problem}: ${messageOf(error)}`);
  }

  /**
   * Deletes the files of failed attempts. Rejects if another attempt's lease still protects them.
   * That delays the next backup, so a process in a crash loop cannot fill the repository.
   */
  private async sweep(repository: BackupRepository): Promise<void> {
    const { onPruned } = this.options;
    if (this.lastAttempt !== undefined) await repository.removeInProgressMarker(this.lastAttempt);
    let result: PruneResult;
    try {
      result = await sweepLeftovers(repository);
    } catch (error) {
      // Backups must continue even if a manifest is damaged, or the credentials forbid deletion.
      this.warnOrRethrow('unused files cannot be removed', error);
      return;
    }
    onPruned(result);
    const { running } = result;
    // This process's own attempt has ended, even if its marker cannot be deleted.
    if (running === undefined || running === this.lastAttempt) return;
    if ((await readLeaseState(repository, running)) === 'held')
      throw new Error(
        `waiting for backup ${running}, which is being written, or was killed less than ${attemptLeaseMs / 60_000} minutes ago`,
      );
  }

  private async backUp(
    cluster: ScheduledCluster,
    repository: BackupRepository,
    newest: Manifest | undefined,
    isLastIntact: boolean,
  ): Promise<void> {
    const { wallMs, signal, onScrubbed } = this.options;
    if (this.scrub === undefined) {
      this.scrub = await scrubRepository(repository, wallMs(), signal);
      onScrubbed(this.scrub);
      if (this.scrub.hasNewFailure) this.health = await repository.assessBackups();
    }
    const { hasNewFailure, untilMs } = this.scrub;
    const existing = await repository.listCompleteBackups();
    this.mayHaveLeftovers = true;
    const { manifest, unreadablePacks } = await this.takeBackup(cluster, repository, {
      since: hasNewFailure || !isLastIntact ? undefined : 'latest',
      scrubbedUntilMs: untilMs,
      damagedBackups: (newest?.damagedBackups ?? []).filter((name) => existing.includes(name)),
      signal,
      onBegun: (name) => (this.lastAttempt = name),
    });
    this.latest = manifest;
    if (manifest.damagedShards === undefined) this.health = { ...this.health, lastGood: manifest };
    this.scrub = undefined;
    this.mayHaveLeftovers = false;
    this.mayPrune = true;
    if (unreadablePacks.length > 0 || manifest.damagedShards !== undefined)
      this.health = await repository.assessBackups();
    if (manifest.point !== undefined) await this.crossCheck(repository, manifest);
  }

  /**
   * Compares a new backup with the points before it. If the comparison cannot be completed, the reports
   * say so until a later one succeeds, and pruning continues.
   */
  private async crossCheck(repository: BackupRepository, manifest: Manifest): Promise<void> {
    try {
      await crossCheck(repository, manifest, this.options.signal);
      this.crossCheckFailure = '';
    } catch (error) {
      const problem = 'the restore points cannot be compared with the backup';
      this.warnOrRethrow(problem, error);
      this.crossCheckFailure = `${problem}: ${messageOf(error)}`;
    }
  }

  private async takeBackup(
    cluster: ScheduledCluster,
    repository: BackupRepository,
    options: WriteOptions,
  ): Promise<WrittenBackup> {
    const { points } = this.options;
    const point = await points?.beginBackup(cluster, repository).catch((error: unknown) => {
      // A backup that is due by the schedule is taken even if its point cannot be stored.
      if (this.computeWaitMs() > 0) throw error;
      this.warnOrRethrow('this backup gets no restore point', error);
      return undefined;
    });
    try {
      const written = await cluster.takeBackup(
        repository,
        { ...options, ...point?.options },
        point?.cut,
      );
      await this.surveyPoints(repository);
      return written;
    } finally {
      points?.endBackup();
    }
  }

  /**
   * Returns the time until the next backup is due. That is 0 if the latest backup is dated in the
   * future, which means that a clock was wrong.
   */
  private computeWaitMs(): number {
    if (this.latest === undefined) return 0;
    const ageMs = this.options.wallMs() - this.latest.takenMs;
    return ageMs < 0 ? 0 : Math.max(0, this.options.intervalMs - ageMs);
  }

  /** Sends the state of both backups and points, because each report replaces the previous one. */
  async report(cluster: ScheduledCluster): Promise<void> {
    const { points } = this.options;
    const failure = [this.failure, this.pointDamage, this.crossCheckFailure]
      .filter(Boolean)
      .join('; ');
    const { lastGood, damaged } = this.health;
    const own = lastGood?.identity === cluster.identity ? lastGood : undefined;
    await cluster.report({
      name: own?.id ?? '',
      takenMs: own?.takenMs ?? 0,
      intervalMs: this.options.intervalMs,
      failure: encodeBackupFailure(damaged, failure, own !== undefined),
      ...points?.describe(cluster.identity),
    });
    this.hasAnnounced = true;
  }
}
