/** Runs `backup run --point-every` step by step, with a model of a cluster and a store in memory. */
import { expect } from 'chai';
import type { RecordBackupRequest } from '../../../proto/messages.js';
import { takeClusterSnapshot } from '../../../src/backup/cut/cut.js';
import { PointLog } from '../../../src/backup/points/point-log.js';
import { surveyPoints } from '../../../src/backup/points/survey.js';
import { PointRecorder } from '../../../src/backup/recording/point-recorder.js';
import { BackupRepository } from '../../../src/backup/format/repository.js';
import { verifyPoints } from '../../../src/backup/retention/verify-points.js';
import type { ScheduleOptions } from '../../../src/backup/schedule-loops.js';
import { BackupScheduler, type ScheduledCluster } from '../../../src/backup/scheduler.js';
import { writeBackup } from '../../../src/backup/writing/write-backup.js';
import { MemoryStore } from '../support/memory-store.js';
import { JournaledCluster } from './journaled-cluster.js';
import { restoreAllPoints } from './restored-points.js';

export const pointIntervalMs = 10_000;
export const backupIntervalMs = 3_600_000;

/** One process of `backup run`. */
export interface Runner {
  readonly points: PointRecorder;
  readonly scheduler: BackupScheduler;
  /** Lets one interval pass, and makes one attempt at a point. */
  takePoint(): Promise<void>;
}

type Operation = 'write' | 'create' | 'remove' | 'list';

export class RecordingSite implements ScheduledCluster {
  readonly access = new JournaledCluster();
  readonly clock = this.access.clock;
  readonly store = new MemoryStore();
  readonly log = new PointLog(this.store);
  readonly warnings: string[] = [];
  readonly repository = new BackupRepository(
    this.store,
    (line) => this.warnings.push(line),
    this.clock,
  );
  readonly stop = new AbortController();
  readonly options: ScheduleOptions = {
    intervalMs: backupIntervalMs,
    pointIntervalMs,
    keep: 2,
    keepDaily: 0,
    clock: this.clock,
    signal: this.stop.signal,
    withCluster: (run) => run(this),
    openRepository: () => Promise.resolve(this.repository),
    onScrubbed: () => undefined,
    onPruned: () => undefined,
    warn: this.repository.warn,
  };
  lastReport: RecordBackupRequest | undefined;
  /** The store awaits this function before each operation other than a read. */
  beforeOperation: ((operation: Operation, path: string) => unknown) | undefined;

  constructor() {
    for (const key of ['{a}1', '{a}2', '{b}1', '{c}1', '{d}1']) this.access.write(key, 'first');
    for (const operation of ['write', 'create', 'remove', 'list'] as const) {
      const run = this.store[operation].bind(this.store);
      const intercept = async (path: string, bytes: Uint8Array): Promise<unknown> => {
        await this.beforeOperation?.(operation, path);
        return run(path, bytes);
      };
      Object.assign(this.store, { [operation]: intercept });
    }
  }

  get identity(): string {
    return this.access.identity;
  }

  fetchConfiguration: ScheduledCluster['fetchConfiguration'] = () => Promise.resolve(undefined);

  takeBackup: ScheduledCluster['takeBackup'] = async (repository, options, given) => {
    const cut = given ?? (await takeClusterSnapshot(this.access));
    return writeBackup(repository, cut, options).finally(() => cut.close());
  };

  report(request: RecordBackupRequest): Promise<void> {
    this.lastReport = request;
    return Promise.resolve();
  }

  createScheduler(points?: PointRecorder): BackupScheduler {
    return new BackupScheduler({ ...this.options, points, wallMs: this.access.wallMs });
  }

  createRunner(): Runner {
    const points = new PointRecorder({ ...this.options, intervalMs: pointIntervalMs });
    const takePoint = (): Promise<void> => {
      this.clock.stall(pointIntervalMs);
      return points
        .takePoint(this, this.repository)
        .catch((error: unknown) => points.recordFailure(error));
    };
    return { points, scheduler: this.createScheduler(points), takePoint };
  }

  /** Starts a process, and runs the first round of its backup scheduler. */
  async start(): Promise<Runner> {
    const runner = this.createRunner();
    await runner.scheduler.runRound();
    return runner;
  }

  /** Takes points, each of which has one new write. */
  async writePoints(runner: Runner, count: number): Promise<void> {
    for (let n = 0; n < count; n++) {
      this.access.write('{a}1', `value ${this.access.index}`);
      await runner.takePoint();
    }
  }

  /** Runs `act` once, just before the store next changes a file whose path matches. */
  interruptAt(pattern: RegExp, act: () => unknown): void {
    this.beforeOperation = (operation, path) => {
      if (operation === 'list' || !pattern.test(path)) return undefined;
      this.beforeOperation = undefined;
      return act();
    };
  }

  /** Checks that neither `backup list --points` nor `backup verify` finds any damage. */
  async expectNoDamage(): Promise<void> {
    const { repository } = this;
    expect((await surveyPoints(repository)).flatMap(({ damage }) => damage ?? [])).to.eql([]);
    const latest = await repository.findNewestIntact();
    if (latest !== undefined)
      expect((await verifyPoints(repository, latest.manifest, 'all')).problems).to.eql([]);
  }

  /** Checks that each restorable point from number `from` on equals the cluster at its cut, and returns their numbers. */
  async verifyPoints(from = 1): Promise<readonly number[]> {
    const restored = await restoreAllPoints(this.repository);
    for (const [number, records] of restored) {
      if (number < from) continue;
      const [position] = (await this.log.read(number)).shards;
      expect(records, `point ${number}`).to.eql(this.access.history.get(position?.index ?? -1));
    }
    return [...restored.keys()];
  }
}
