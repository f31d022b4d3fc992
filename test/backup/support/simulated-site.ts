/** A model of a cluster's keys, which `backup run` copies to a store in memory by a manual clock. */
import type { RecordBackupRequest } from '../../../proto/messages.js';
import { BackupRepository } from '../../../src/backup/format/repository.js';
import { BackupScheduler, type ScheduledCluster } from '../../../src/backup/scheduler.js';
import type { Cut } from '../../../src/backup/cut/slot-source.js';
import { writeBackup } from '../../../src/backup/writing/write-backup.js';
import type { MigrationRecord } from '../../../src/shard/migration/migration-step.js';
import { slotOf } from '../../../src/slots/slot.js';
import { ManualClock } from '../../support/manual-clock.js';
import { seededBytes } from '../../support/seeded-random.js';
import { createFakeCut, createStringRecord } from './fake-cut.js';
import { MemoryStore } from './memory-store.js';
import { WithoutPoints } from './without-points.js';

export const intervalMs = 8 * 3_600_000;
export const keep = 2;
const sizes = { packBytesMax: 32_768, blockBytes: 2048 };

export class SimulatedSite extends WithoutPoints implements ScheduledCluster {
  readonly identity = 'made/1';
  readonly clock = new ManualClock();
  readonly store = new MemoryStore();
  readonly warnings: string[] = [];
  readonly repository = new BackupRepository(
    this.store,
    (line) => this.warnings.push(line),
    this.clock,
  );
  /** The times at which values were deleted or replaced, by the change number that wrote them. */
  readonly deletedMs = new Map<number, number>();
  lastReport: RecordBackupRequest = { name: '', takenMs: 0, intervalMs: 0, failure: '' };
  private readonly slots = new Map<
    number,
    { change: number; records: Map<string, MigrationRecord> }
  >();
  private change = 0;

  /** Writes a value that does not compress, and returns it. */
  put(key: string, length: number): Uint8Array {
    this.delete(key);
    const value = seededBytes(length, String(this.change));
    this.slots
      .get(slotOf(Buffer.from(key)))
      ?.records.set(key, createStringRecord(key, value, this.change));
    return value;
  }

  delete(key: string): void {
    const slot = slotOf(Buffer.from(key));
    const records = this.slots.get(slot)?.records ?? new Map<string, MigrationRecord>();
    const old = records.get(key);
    if (old !== undefined) this.deletedMs.set(old.change, this.clock.wallMs());
    records.delete(key);
    this.slots.set(slot, { change: ++this.change, records });
  }

  takeCut(): Cut {
    const slots = Array.from(this.slots, ([slot, { change, records }]) => ({
      slot,
      change,
      chunks: [[...records.values()].sort((a, b) => Buffer.compare(a.key, b.key))],
    }));
    const takenMs = this.clock.wallMs();
    return { ...createFakeCut(slots), takenMs, cutEndMs: takenMs };
  }

  takeBackup: ScheduledCluster['takeBackup'] = (repository, options) =>
    writeBackup(repository, this.takeCut(), { ...options, sizes });

  report(request: RecordBackupRequest): Promise<void> {
    this.lastReport = request;
    return Promise.resolve();
  }

  /** Starts a new process of `backup run`. */
  start(kept = keep): BackupScheduler {
    return new BackupScheduler({
      intervalMs,
      keep: kept,
      keepDaily: 0,
      signal: new AbortController().signal,
      withCluster: (run) => run(this),
      openRepository: () => Promise.resolve(this.repository),
      wallMs: () => this.clock.wallMs(),
      onScrubbed: () => undefined,
      onPruned: () => undefined,
      warn: this.repository.warn,
    });
  }

  /**
   * Runs a round in which the store stops responding after the first write that `isLast` accepts.
   * That leaves the same files as a kill. Returns the pause before the next round.
   */
  async runInterrupted(
    scheduler: BackupScheduler,
    isLast: (path: string) => boolean,
  ): Promise<number> {
    const { store } = this;
    const write = store.write.bind(store);
    store.write = async (path, bytes) => {
      await write(path, bytes);
      if (isLast(path)) store.failureShare = Infinity;
    };
    const pauseMs = await scheduler.runRound();
    Object.assign(store, { write, failureShare: 0 });
    return pauseMs;
  }

  listPacks(): readonly (readonly [path: string, content: Buffer])[] {
    return [...this.store.files].filter(([path]) => isPackPath(path));
  }

  countPackBytes(): number {
    return this.listPacks().reduce((sum, [, { length }]) => sum + length, 0);
  }
}

export function isPackPath(path: string): boolean {
  return /^data\/\w+$/.test(path);
}
