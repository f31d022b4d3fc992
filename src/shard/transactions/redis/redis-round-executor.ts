/**
 * Executes Redis jobs in a round, where their keys may lie in any slots. As in a batch of
 * `OptimisticExecutor`, the jobs run in order on one keyspace, and each slot takes one change.
 *
 * A job that fails may have changed the keyspace. The jobs before it then run again on a fresh one,
 * and the error is delivered only once the round is validated. A job that waits for many undeclared
 * keys starts again too, once the round has prefetched them (see reconnaissance.ts).
 */
import { KeyKind } from '../../../../storage/index.js';
import { asError } from '../../../runtime/errors.js';
import { nextTick } from '../../../runtime/waits.js';
import { noKey, type Slot } from '../../../slots/slot.js';
import { keepsLease } from '../../apply/commands/optimistic-commit.js';
import { listMutations, type Part } from '../../apply/transactions/part.js';
import { hasExpiryBy } from '../../apply/state/stored-values.js';
import { abandonedError, diskFullError } from '../../base/shard-errors.js';
import {
  RoundInterrupted,
  type Execution,
  type RoundExecutor,
  type RoundPosition,
  type RoundReader,
} from '../job.js';
import { JobReceipts } from '../../executor/job-receipts.js';
import type { Job } from '../../executor/job.js';
import { attachAgainInParts } from '../grpc/kept-leases.js';
import { IsolatedListings } from './isolated-listings.js';
import { PredictionDue, predictKeys } from './reconnaissance.js';
import type { RoundEntry } from './round-entry.js';
import { RoundKeyspace } from './round-keyspace.js';
import { buildParts, type PlacedReceipt } from './round-parts.js';
import {
  RoundSource,
  type ConfinedJob,
  type KeyLister,
  type RoundSourceOptions,
} from './round-source.js';
import { BatchSize } from '../../executor/job-size.js';
import { sizeChecks } from '../../executor/write-set.js';
import { cheapStepUnits } from '../../values/work-meter.js';
import type { ValueThresholds } from '../../values/thresholds.js';

export interface RedisRoundJob extends ConfinedJob {
  readonly job: Job<unknown>;
  /** True if the job fails when it changes a key on a shard whose disks are nearly full. */
  readonly growsData: boolean;
  readonly resolve: (result: unknown) => void;
}

export interface RedisRoundExecutorOptions {
  readonly random: () => number;
  readonly thresholds?: ValueThresholds | undefined;
  /** Schedules `run` after other pending work, to yield to the event loop. */
  readonly atEndOfTick: (run: () => void) => void;
  readonly listKeys: KeyLister;
}

/**
 * After this many separate fetches of undeclared keys from leaders, the executor predicts the job's
 * further keys and prefetches them.
 */
const firstFetchesMax = 32;
/**
 * Each prediction raises the limit on fetches by this factor, so a job with unpredictable keys runs
 * only a few times.
 */
const fetchesGrowth = 8;

interface Failure {
  readonly job: RedisRoundJob;
  readonly error: Error;
}

type Delivery = (position: RoundPosition | undefined) => void;

export class RedisRoundExecutor implements RoundExecutor<RedisRoundJob> {
  private readonly options: RedisRoundExecutorOptions;

  constructor(options: RedisRoundExecutorOptions) {
    this.options = options;
  }

  async execute(
    jobs: readonly RedisRoundJob[],
    reader: RoundReader,
  ): Promise<Execution<RedisRoundJob>> {
    const entries = new Map<string, RoundEntry>();
    const listings = new IsolatedListings(reader);
    const receipts = await readReceipts(jobs, reader);
    let count = jobs.length;
    let failure: Failure | undefined;
    let fetchesMax = firstFetchesMax;
    for (;;) {
      const keyspace = this.createKeyspace(jobs, { reader, entries, listings }, fetchesMax);
      const batch = new Batch(keyspace, receipts);
      // A failure may depend on all jobs before it, so those must not stop early.
      const failed = await batch.run(jobs.slice(0, count), failure === undefined);
      requireCurrentTime(keyspace, listings.listReads(entries), reader);
      if (failed?.error instanceof PredictionDue) {
        // End the round before this job. If it is the first, prefetch its keys and run it alone.
        [count, failure] = [Math.max(1, batch.results.size), undefined];
        if (batch.results.size === 0) await this.prefetchKeys(failed.job, reader);
        fetchesMax *= fetchesGrowth;
        continue;
      }
      if (failed !== undefined) {
        [count, failure] = [batch.results.size, failed];
        continue;
      }
      try {
        const parts = await buildParts(keyspace, {
          entries: listings.listReads(entries),
          listedSlots: listings.slots,
          receipts: batch.buildReceipts(),
          checkSize: batch.results.size > 1 ? sizeChecks.batch : sizeChecks.budget,
          areWritesBlind: failure === undefined && batch.areWritesBlind,
        });
        return await batch.finish(parts, reader, failure);
      } catch (cause) {
        const [job, second] = batch.results.keys();
        if (cause instanceof RoundInterrupted || job === undefined) throw cause;
        // The writes may be too large together, but small enough for half of the jobs.
        count = Math.floor(batch.results.size / 2);
        failure = second === undefined ? { job, error: asError(cause) } : undefined;
      }
    }
  }

  private createKeyspace(
    jobs: readonly RedisRoundJob[],
    { reader, entries, listings }: Pick<RoundSourceOptions, 'reader' | 'entries' | 'listings'>,
    fetchesMax: number,
  ): RoundKeyspace {
    const { random, thresholds, listKeys } = this.options;
    const yieldToLoop = async (): Promise<void> => {
      await nextTick(this.options);
      if (reader.signal.aborted) throw new RoundInterrupted('the round was interrupted');
      // One caller's timeout must not make the other jobs run again.
      if (jobs.every(({ call }) => call.ended)) throw abandonedError();
    };
    const source = new RoundSource({
      reader,
      entries,
      listings,
      yieldToLoop,
      thresholds,
      listKeys,
      fetchesMax,
      isPrediction: fetchesMax === Infinity,
    });
    return new RoundKeyspace(source, random);
  }

  private async prefetchKeys(job: RedisRoundJob, reader: RoundReader): Promise<void> {
    reader.discardQueries();
    const keys = await predictKeys(reader, job, async (guessing) => {
      const listings = new IsolatedListings(guessing);
      const reads = { reader: guessing, entries: new Map<string, RoundEntry>(), listings };
      const keyspace = this.createKeyspace([job], reads, Infinity);
      await keyspace.beginRoundJob(job);
      return job.job.execute(keyspace);
    });
    reader.discardQueries();
    await reader.prefetch(keys);
  }
}

/** One execution of a round's jobs. */
class Batch {
  readonly results = new Map<RedisRoundJob, unknown>();
  areWritesBlind = true;
  private readonly keyspace: RoundKeyspace;
  private readonly receipts: JobReceipts;

  constructor(keyspace: RoundKeyspace, receipts: JobReceipts) {
    this.keyspace = keyspace;
    this.receipts = receipts;
  }

  /** Executes jobs until one fails or, if `mayStopEarly` is set, until the round is full. */
  async run(jobs: readonly RedisRoundJob[], mayStopEarly: boolean): Promise<Failure | undefined> {
    const { keyspace, results } = this;
    const size = new BatchSize();
    for (const job of jobs) {
      try {
        await keyspace.beginRoundJob(job);
        const result = await this.receipts.execute(job.job, keyspace);
        const changedKeys = size.addJob(keyspace);
        if (job.growsData)
          await keyspace.work.forEach(changedKeys, this.requireDiskSpace, cheapStepUnits);
        this.areWritesBlind &&= job.job.hasWrittenBlindly?.() === true;
        results.set(job, result);
      } catch (cause) {
        if (cause instanceof RoundInterrupted) throw cause;
        return { job, error: asError(cause) };
      }
      if (mayStopEarly && (size.isFull || keyspace.isFull)) break;
    }
    return undefined;
  }

  private readonly requireDiskSpace = (key: Uint8Array): void => {
    if (this.keyspace.findSlot(key).isDiskFull) throw diskFullError();
  };

  /** Builds the receipts of all jobs except those that stay blocked. Throws like `JobReceipts`. */
  buildReceipts(): readonly PlacedReceipt[] {
    const done = [...this.results].flatMap(([{ job }, result]) =>
      job.blocking?.isEmpty(result) === true ? [] : [[job, result] as const],
    );
    const keyBySession = new Map(done.map(([{ session, keys }]) => [session?.id, keys[0]]));
    return this.receipts
      .build(new Map(done))
      .map((receipt) => [keyBySession.get(receipt.sessionId) ?? noKey, receipt]);
  }

  /** Builds the result. During an upgrade, this adds updates of the leases of changed keys (kept-leases.ts). */
  async finish(
    built: readonly Part[],
    reader: RoundReader,
    failure: Failure | undefined,
  ): Promise<Execution<RedisRoundJob>> {
    if (this.keyspace.marksKeptLeases || !listMutations(built).some(keepsLease))
      return { parts: built, finished: this.listDeliveries(built, failure) };
    // The lease's shard may be down, which must not fail other jobs. So the caller retries with fewer.
    const [job, second] = this.results.keys();
    if (job === undefined || second !== undefined) throw new Error('the batch must be halved');
    const parts = await attachAgainInParts(built, reader, job);
    return { parts, finished: this.listDeliveries(parts, failure), needsWholeChanges: true };
  }

  private listDeliveries(
    parts: readonly Part[],
    failure: Failure | undefined,
  ): ReadonlyMap<RedisRoundJob, Delivery> {
    const deliveries = new Map<RedisRoundJob, Delivery>();
    const slots = new Set(parts.map(({ slot }) => slot));
    const hasSlot = (slot: Slot): boolean => slots.has(slot);
    for (const [roundJob, result] of this.results) {
      const { job, resolve } = roundJob;
      deliveries.set(roundJob, (position) => {
        if (!this.receipts.isSettled(job))
          job.onCommitted?.(position && { hasSlot, index: position.index });
        resolve(result);
      });
    }
    if (failure !== undefined)
      deliveries.set(failure.job, () => {
        failure.job.reject(failure.error);
      });
    return deliveries;
  }
}

/** Interrupts a read that depends on the time of a follower, which trails the leader's. */
function requireCurrentTime(
  keyspace: RoundKeyspace,
  entries: Iterable<RoundEntry>,
  { time }: RoundReader,
): void {
  for (const { slot, stored } of entries) {
    if (slot.isTimeCurrent) continue;
    if (keyspace.hasUsedTime || (stored !== undefined && hasExpiryBy(stored, time.wallMs)))
      throw new RoundInterrupted('only the leader of a shard knows its time');
  }
}

/** Reads the session records of all jobs in one call, so that a job with a receipt does not run. */
async function readReceipts(
  jobs: readonly RedisRoundJob[],
  reader: RoundReader,
): Promise<JobReceipts> {
  const records = new Map<Job<unknown>, Uint8Array | undefined>();
  const receipts = new JobReceipts((job) => records.get(job));
  const read = async ({ job, keys }: RedisRoundJob): Promise<void> => {
    if (job.session === undefined) return;
    const query = { kind: 'record', recordKind: KeyKind.session, key: job.session.id } as const;
    records.set(job, (await reader.find(keys[0] ?? noKey)?.slot.query(query))?.record);
    receipts.lookUpFirst(job);
  };
  await Promise.all(jobs.map(read));
  return receipts;
}
