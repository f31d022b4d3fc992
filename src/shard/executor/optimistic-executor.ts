/**
 * Work on the values of one slot that the leader plans: it is done on the state as it is applied here, and its effects
 * go into the log, with the revisions of all keys that it has read. If one of them has changed by then, the work is
 * planned anew. So it is atomic, and the log needs no code of its own for each kind of work.
 *
 * The work that waits for a slot is planned together, one after the other on the same values, and logged as one run.
 */
import type { KvError } from '../../errors.js';
import type { Clock } from '../../observe/clock.js';
import { noKey, type Slot } from '../../slots/slot.js';
import { keysPerTick } from '../apply/incremental-apply.js';
import { resolveKeysSlot } from '../apply/write-slot.js';
import type { CommitResult } from '../apply/command.js';
import type { OptimisticCommit } from '../apply/optimistic-commit.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import { KeySnapshot } from './key-snapshot.js';
import { crossSlotError, notServedError, writeError } from '../shard-errors.js';
import type { ShardTime } from '../time-scale.js';
import type { CommitOutcome } from './commit-batcher.js';
import type { Keyspace } from '../values/keyspace.js';
import { getValueType } from '../values/value.js';
import { waitCancelledError, BlockedJobs, type BlockingOptions } from './blocked-jobs.js';

export interface Job<T> {
  /** All keys that it may read or change, in one slot. */
  readonly keys: readonly Uint8Array[];
  /** May be called several times over: what counts is the last one. If it rejects, nothing of it counts. */
  readonly execute: (keyspace: Keyspace) => Promise<T>;
  /** Undefined: it does not wait for a value. */
  readonly blocking?: BlockingOptions<T> | undefined;
  /**
   * It relies on a key staying absent. `apply` cannot check that, because all absences have revision 0, so no other write
   * to the slot may come between its plan and its run (rule D67).
   */
  readonly isExclusive?: boolean;
}

/** The little that is needed of the call behind the work. */
export interface JobCall {
  readonly ended?: boolean;
  mayHaveApplied: boolean;
}

interface QueuedJob extends Job<unknown> {
  readonly startedAtMs: number;
  /** How often the leader or the shard's slots had changed before it began. */
  readonly routingVersion: number;
  readonly call: JobCall;
  readonly resolve: (result: unknown) => void;
  readonly reject: (error: Error) => void;
}

/** One plan on the values of a slot. */
interface BatchState {
  readonly keyspace: Keyspace;
  readonly results: Map<QueuedJob, unknown>;
  /** Has found no value, and waits from now on: for nothing, should this plan not be carried out. */
  readonly blocked: Set<QueuedJob>;
  /** Waits for a value that is there, but its keys were not read for this plan. */
  readonly deferredWakeups: Set<QueuedJob>;
  /** Has waited before the plan, and gets this if its time ends without a value. */
  readonly woken: Map<QueuedJob, unknown>;
  /** These were rejected without an effect, and are not planned again. */
  readonly rejected: Set<QueuedJob>;
  /** The plan has become large without them. */
  postponed: readonly QueuedJob[];
}

function createBatchState(keyspace: Keyspace): BatchState {
  return {
    keyspace,
    results: new Map(),
    blocked: new Set(),
    deferredWakeups: new Set(),
    woken: new Map(),
    rejected: new Set(),
    postponed: [],
  };
}

interface ExecutedBatch extends BatchState {
  /** Throws KvError when the work changes too much at once. */
  readonly buildCommit: () => OptimisticCommit;
  /** Closes what the work has read. */
  readonly close: () => void;
  /** True if exclusive work may have been overtaken, under another leader or in another slot. */
  readonly isOutdated: () => boolean;
}

export interface OptimisticExecutorOptions {
  readonly clock: Clock;
  readonly machine: ShardMachine;
  readonly commit: (run: OptimisticCommit) => Promise<CommitOutcome>;
  readonly now: () => ShardTime;
  readonly random: () => number;
  /** Returns the cluster level. */
  readonly level: () => number;
  /** Resolves when all writes that any leader has accepted so far are applied or lost. Rejects with KvError. */
  readonly drainWrites: () => Promise<void>;
}

/** Planned together: more would hold up the event loop. */
const jobsMax = 256;
const keysMax = 10_000;
/** Changes to elements of collections that are planned together, but for those of one piece of work. */
const changesMax = 10_000;
/** After so many runs that came too late, other writes to the slot wait for one round. */
const conflictsMax = 3;

export class OptimisticExecutor {
  private readonly options: OptimisticExecutorOptions;
  /** Work that waits for its turn. A slot is here while a round of it is under way. */
  private readonly queues = new Map<Slot, QueuedJob[]>();
  /** Other writes, of slots whose planned work is exclusive or would starve. */
  private readonly deferredWrites = new Map<Slot, (() => void)[]>();
  private readonly blockedJobs: BlockedJobs<QueuedJob>;
  /** Rises when the leader or the shard's slots change. */
  private routingVersion = 0;

  constructor(options: OptimisticExecutorOptions) {
    this.options = options;
    this.blockedJobs = new BlockedJobs(options.clock);
  }

  /** Rejects with KvError, or as `act` does. */
  submit<T>(job: Job<T>, call: JobCall): Promise<T> {
    return new Promise<unknown>((resolve, reject) => {
      const startedAtMs = this.options.clock.monotonicMs();
      this.enqueue({
        call,
        startedAtMs,
        routingVersion: this.routingVersion,
        resolve,
        reject,
        ...job,
      });
    }) as Promise<T>;
  }

  private enqueue(job: QueuedJob): void {
    const slot = this.findSlot(job);
    const queue = this.queues.get(slot);
    if (queue !== undefined) queue.push(job);
    else {
      this.queues.set(slot, [job]);
      void this.drainQueue(slot);
    }
  }

  /** Ends the work that waits for values: another node leads now. */
  onLeadershipLost(): void {
    this.routingVersion++;
    this.blockedJobs.rejectWhere(notLeaderError);
  }

  /** Slots have come or gone, or keys were pinned: ends the work that waits for a value which comes elsewhere now. */
  onSlotsMoved(): void {
    this.routingVersion++;
    this.blockedJobs.rejectWhere(({ keys }) => {
      const error = findRoutingError(this.options.machine, keys);
      // Nothing is written while a slot is handed over, and perhaps it stays.
      return error?.code === 'KV_MOVING' ? undefined : error;
    });
  }

  /** Slots whose planned work starves, because other writes come first each time: those have to wait. */
  get hasLockedSlots(): boolean {
    return this.deferredWrites.size > 0;
  }

  /** Calls `run` behind the round of a slot that is held. Returns whether there is one. */
  deferIfLocked(slots: Iterable<Slot>, run: () => void): boolean {
    for (const slot of slots) {
      const blockedJobs = this.deferredWrites.get(slot);
      if (blockedJobs === undefined) continue;
      blockedJobs.push(run);
      return true;
    }
    return false;
  }

  private lockSlot(slot: Slot): void {
    if (!this.deferredWrites.has(slot)) this.deferredWrites.set(slot, []);
  }

  private findSlot({ keys: [key = noKey] }: QueuedJob): Slot {
    return this.options.machine.findSlot(key);
  }

  private async drainQueue(slot: Slot): Promise<void> {
    // What comes in the same turn belongs to the first round.
    await Promise.resolve();
    const queue = this.queues.get(slot) ?? [];
    while (queue.length > 0) {
      let remaining = dequeueBatch(queue);
      for (let attempts = 1; remaining.length > 0; attempts++) {
        if (attempts > conflictsMax) this.lockSlot(slot);
        remaining = await this.attemptBatch(slot, remaining);
      }
      const others = this.deferredWrites.get(slot) ?? [];
      this.deferredWrites.delete(slot);
      for (const run of others) run();
    }
    this.queues.delete(slot);
  }

  /** Returns what is to be planned anew. */
  private async attemptBatch(
    slot: Slot,
    jobs: readonly QueuedJob[],
  ): Promise<readonly QueuedJob[]> {
    const served = jobs.filter((job) => this.admitJob(job));
    const inSlot = served.filter((job) => this.findSlot(job) === slot);
    // Their keys were pinned, or unpinned, while they waited: each slot has one plan at a time.
    for (const job of served) if (!inSlot.includes(job)) this.enqueue(job);
    if (inSlot.length === 0) return [];
    let executed: ExecutedBatch | undefined;
    try {
      executed = await this.executeBatch(slot, inSlot);
    } catch (error) {
      // The values of each of them may be small enough.
      if (inSlot.length > 1) return this.retryInHalves(slot, inSlot);
      for (const { reject } of inSlot) reject(asError(error));
    }
    if (executed === undefined) return [];
    const { blocked, deferredWakeups, postponed } = executed;
    const remaining = await this.commitBatch(slot, executed);
    if (remaining !== 'done') return [...remaining, ...this.unblock(blocked), ...postponed];
    this.blockedJobs.startTimeouts(blocked);
    this.queues.get(slot)?.unshift(...this.unblock(deferredWakeups), ...postponed);
    return [];
  }

  /** Those of them that wait for a value; they do not any more. */
  private unblock(jobs: Iterable<QueuedJob>): readonly QueuedJob[] {
    return [...jobs].filter((job) => this.blockedJobs.delete(job));
  }

  /** Returns what is to be planned anew if the run has not been applied. */
  private async commitBatch(
    slot: Slot,
    { buildCommit, results, close, isOutdated }: ExecutedBatch,
  ): Promise<readonly QueuedJob[] | 'done'> {
    const remaining = [...results.keys()].filter(({ call }) => call.ended !== true);
    // Who was told meanwhile that nothing was applied must be right (D04).
    if (remaining.length < results.size) {
      close();
      return remaining;
    }
    if (isOutdated()) {
      close();
      return this.settleJobs(results, 'changed');
    }
    for (const { call } of results.keys()) call.mayHaveApplied = true;
    let outcome: CommitOutcome;
    try {
      const run = buildCommit();
      close();
      outcome = await this.options.commit(run);
    } catch (error) {
      close();
      for (const { call } of results.keys()) call.mayHaveApplied = false;
      if (results.size > 1) return this.retryInHalves(slot, results.keys());
      for (const { reject } of results.keys()) reject(asError(error));
      return [];
    }
    if (outcome.kind === 'applied') return this.settleJobs(results, outcome.result);
    if (outcome.kind === 'notApplied') {
      for (const { call } of results.keys()) call.mayHaveApplied = false;
      // Each of them may be small enough alone.
      if (outcome.reason === 'tooLarge' && results.size > 1)
        return this.retryInHalves(slot, results.keys());
    }
    for (const { reject } of results.keys()) reject(writeError(outcome));
    return [];
  }

  private settleJobs(
    results: ExecutedBatch['results'],
    result: CommitResult,
  ): readonly QueuedJob[] | 'done' {
    if (result === 'applied') {
      for (const [{ resolve }, value] of results) resolve(value);
      return 'done';
    }
    for (const { call } of results.keys()) call.mayHaveApplied = false;
    // Where the slot is not served any more, the next attempt says so to each.
    return [...results.keys()];
  }

  /** Less at once may do. */
  private async retryInHalves(
    slot: Slot,
    jobs: Iterable<QueuedJob>,
  ): Promise<readonly QueuedJob[]> {
    const all = [...jobs];
    const middle = Math.ceil(all.length / 2);
    const first = await this.attemptBatch(slot, all.slice(0, middle));
    return [...first, ...(await this.attemptBatch(slot, all.slice(middle)))];
  }

  /** Refuses work whose keys are not here, or not in one slot. */
  private admitJob({ keys, call, reject }: QueuedJob): boolean {
    // Its caller has gone.
    if (call.ended === true) return false;
    const error = findRoutingError(this.options.machine, keys);
    if (error !== undefined) reject(error);
    return error === undefined;
  }

  /** Undefined: there is nothing to log. */
  private async executeBatch(
    slot: Slot,
    jobs: readonly QueuedJob[],
  ): Promise<ExecutedBatch | undefined> {
    const { machine, now, random } = this.options;
    const isExclusive = jobs.some((job) => job.isExclusive === true);
    if (isExclusive) {
      this.lockSlot(slot);
      await this.options.drainWrites();
    }
    const { routingVersion } = this;
    const declaredKeys = jobs.flatMap((job) => job.keys);
    await yieldIfManyKeys(machine, declaredKeys);
    const blockedJobs = limitBatch(this.blockedJobs.findWakeable(declaredKeys)).filter((job) =>
      this.isInSlot(slot, job),
    );
    const read = (keys: readonly Uint8Array[]): Promise<KeySnapshot> =>
      KeySnapshot.read(machine, { slot, keys, now: now() });
    // Who waits may have named more than can be read: that must not stop the work itself.
    const values = await read([...declaredKeys, ...blockedJobs.flatMap((job) => job.keys)]).catch(
      (error: unknown) => {
        if (blockedJobs.length === 0) throw error;
        return read(declaredKeys);
      },
    );
    let batch: BatchState | undefined;
    try {
      await yieldIfManyKeys(machine, declaredKeys);
      batch = await this.executeSkippingFailures(slot, jobs, () => values.createKeyspace(random));
      await yieldIfManyKeys(machine, declaredKeys);
    } finally {
      if (batch === undefined) values.close();
    }
    if (batch === undefined) return undefined;
    const { keyspace } = batch;
    return {
      ...batch,
      isOutdated: () =>
        isExclusive &&
        (this.routingVersion !== routingVersion || !jobs.every((job) => this.isInSlot(slot, job))),
      buildCommit: () => values.buildCommit(keyspace, this.options.level()),
      close: () => {
        values.close();
      },
    };
  }

  /** Undefined: no work has a result. */
  private async executeSkippingFailures(
    slot: Slot,
    jobs: readonly QueuedJob[],
    createKeyspace: () => Keyspace,
  ): Promise<BatchState | undefined> {
    for (let remaining = jobs; remaining.length > 0;) {
      const batch = createBatchState(createKeyspace());
      const { results, blocked, woken, rejected } = batch;
      const failed = await this.executeJobs(slot, remaining, batch);
      if (failed === undefined) {
        if (results.size > 0) return batch;
        this.blockedJobs.startTimeouts(blocked);
        return undefined;
      }
      // It may have changed something before it failed: the others are done without it.
      const unblocked = new Set(this.unblock(blocked));
      remaining = remaining.filter(
        (job) => job !== failed && !rejected.has(job) && (!blocked.has(job) || unblocked.has(job)),
      );
      for (const [job, result] of woken) {
        if (job === failed || rejected.has(job) || (blocked.has(job) && !unblocked.has(job)))
          continue;
        job.call.mayHaveApplied = false;
        this.blockedJobs.add(job, result);
        this.blockedJobs.startTimeouts([job]);
      }
    }
    return undefined;
  }

  /** Returns the first work that failed; what comes behind it was not done then. */
  private async executeJobs(
    slot: Slot,
    jobs: readonly QueuedJob[],
    batch: BatchState,
  ): Promise<QueuedJob | undefined> {
    let changes = 0;
    for (const [at, job] of jobs.entries()) {
      const before = batch.keyspace.countChanges(job.keys);
      if (!(await this.executeJob(job, batch))) return job;
      changes += Math.max(0, batch.keyspace.countChanges(job.keys) - before);
      const ready = batch.results.has(job) ? [...job.keys] : [];
      // Who has waited for a value gets it before any work that comes later.
      for (const key of ready)
        for (const next of this.blockedJobs.listBlockedOn(key)) {
          const value = batch.keyspace.get(key);
          if (value === undefined) break;
          const isReady = getValueType(value) === next.blocking?.type && next.call.ended !== true;
          if (!isReady || !this.isInSlot(slot, next)) continue;
          if (!batch.keyspace.hasAll(next.keys)) {
            batch.deferredWakeups.add(next);
            continue;
          }
          if (!(await this.executeJob(next, batch))) return next;
          if (batch.results.has(next)) ready.push(...next.keys);
        }
      if (batch.results.size > 0 && (changes >= changesMax || batch.keyspace.isFull)) {
        batch.postponed = jobs.slice(at + 1);
        break;
      }
    }
    return undefined;
  }

  /** Returns false when the work failed. It has a result then, or waits for a value. */
  private async executeJob(
    job: QueuedJob,
    { keyspace, results, blocked, woken, rejected }: BatchState,
  ): Promise<boolean> {
    // Its time cannot end while it may get a value.
    const blockedEntry = this.blockedJobs.unblock(job);
    if (job.blocking?.signal?.aborted === true) {
      rejected.add(job);
      job.reject(waitCancelledError());
      return true;
    }
    if (blockedEntry !== undefined && !blocked.has(job)) woken.set(job, blockedEntry.result);
    try {
      keyspace.beginJob();
      const result = await job.execute(keyspace);
      const mustBlock = job.blocking?.isEmpty(result) === true;
      // Its client must not leave without a value that it has been given.
      if (job.blocking !== undefined) job.call.mayHaveApplied = !mustBlock;
      if (!mustBlock) results.set(job, result);
      else if (job.routingVersion === this.routingVersion) {
        this.blockedJobs.add(job, result);
        blocked.add(job);
      } else {
        // Perhaps the value comes elsewhere, or has come since it looked: it begins anew.
        rejected.add(job);
        job.reject(notLeaderError());
      }
      return true;
    } catch (error) {
      job.reject(asError(error));
      return false;
    }
  }

  private isInSlot(slot: Slot, { keys }: QueuedJob): boolean {
    return keys.every((key) => this.options.machine.findSlot(key) === slot);
  }
}

/** Others get their turn between the steps of work on many keys. */
export function yieldIfManyKeys(
  machine: Pick<ShardMachine, 'atEndOfTick'>,
  { length }: readonly Uint8Array[],
): Promise<void> | undefined {
  if (length <= keysPerTick) return undefined;
  return new Promise((resolve) => {
    machine.atEndOfTick(resolve);
  });
}

/** Why keys are not read or written here now; undefined: they are. */
export function findRoutingError(
  machine: ShardMachine,
  keys: readonly Uint8Array[],
): KvError | undefined {
  const { slot, rejection: rejected } = resolveKeysSlot(keys, machine);
  if (rejected === undefined) return undefined;
  return rejected.refusal === 'tooManySlots'
    ? crossSlotError()
    : notServedError(machine.slotState(slot), slot);
}

function notLeaderError(): KvError {
  return writeError({ kind: 'notApplied', reason: 'notLeader' });
}

function asError(thrown: unknown): Error {
  return thrown instanceof Error ? thrown : new Error(String(thrown));
}

/** Takes what is planned together out of the queue: one piece of work at least. */
function dequeueBatch(queue: QueuedJob[]): readonly QueuedJob[] {
  return queue.splice(0, limitBatch(queue).length);
}

/** One at least, and no more than may be planned together. */
function limitBatch(jobs: readonly QueuedJob[]): readonly QueuedJob[] {
  let [count, keys] = [0, 0];
  for (const job of jobs) {
    keys += job.keys.length;
    if (count > 0 && (count === jobsMax || keys > keysMax)) break;
    count++;
  }
  return jobs.slice(0, count);
}
