/**
 * Runs a Redis job in its slot's executor or in a round, as `chooseJobPath` decides, or directly on this
 * node if it has no keys. An attempt may show that the job needs something else, such as another slot or
 * more memory. The job then starts again: restart.ts lists the reasons, and `restart` below handles them.
 */
import type { Clock } from '../../runtime/clock.js';
import type { Log } from '../../observe/log.js';
import type { Router, Done } from '../../router/router.js';
import { ReplyMemoryError } from '../../router/memory/reply-memory.js';
import type { Call } from '../../shard/base/call.js';
import type { Job } from '../../shard/executor/job.js';
import {
  awaitChangeAtOwner,
  BlockedRoundJobs,
  type RunInRound,
} from '../../shard/transactions/redis/blocked-round-jobs.js';
import {
  RedisRoundExecutor,
  type RedisRoundExecutorOptions,
  type RedisRoundJob,
} from '../../shard/transactions/redis/redis-round-executor.js';
import type { TransactionLink } from '../../shard/transactions/calls.js';
import { RoundInterrupted, type RoundRunner } from '../../shard/transactions/job.js';
import { noKey, type Slot } from '../../slots/slot.js';
import type { Reply } from '../protocol/reply.js';
import { chooseJobPath } from './choose-path.js';
import { findRestart, RebuildNeededError, type JobAttempt, type Restart } from './restart.js';
import { createKeyLister, ListingStalled } from './round-listing.js';
import type { RoutedJob } from '../store/store.js';
import { RunQueue } from '../../runtime/run-queue.js';
import { abandonedError } from '../../shard/base/shard-errors.js';
import { DamageLog } from '../../shard/base/damage-log.js';
import { DamagedCollectionError } from '../../shard/values/damage.js';
import { WorkMeter } from '../../shard/values/work-meter.js';
import { TransactionKeyspace } from '../../shard/values/keyspace.js';
import { toKvError } from '../../wire/status.js';

type Replies = readonly Reply[];

/** This key has the slot of the empty key, and replaces it because a forwarded job cannot have an empty start key. */
const keyInSlotZero = Buffer.from('06S');

export interface JobRouterOptions extends Omit<RedisRoundExecutorOptions, 'listKeys'> {
  readonly clock: Clock;
  readonly log: Log;
  readonly link: TransactionLink;
}

export class JobRouter {
  private readonly router: Router;
  private readonly clock: Clock;
  /** All jobs of this node have the same executor, so that they can share rounds. */
  private readonly executor: RedisRoundExecutor;
  private readonly blockedJobs: BlockedRoundJobs;
  private readonly damageLog: DamageLog;

  constructor(router: Router, options: JobRouterOptions) {
    this.router = router;
    this.clock = options.clock;
    this.damageLog = new DamageLog(options.log, options.clock);
    this.executor = new RedisRoundExecutor({
      ...options,
      listKeys: createKeyLister(router, options.clock),
    });
    this.blockedJobs = new BlockedRoundJobs(options.clock, (request) =>
      awaitChangeAtOwner(options.link, request),
    );
  }

  execute(request: RoutedJob, done: Done<Replies>): void {
    if (request.reservation !== undefined) request.reservation.call = request.call;
    this.start(this.plan(request), done);
  }

  private plan(request: RoutedJob, originalRead?: RoutedJob): JobAttempt {
    const { keys } = request.job;
    const path = keys.length === 0 ? 'noSlot' : chooseJobPath(request.reach, keys, this);
    return { path, request, originalRead };
  }

  private start(attempt: JobAttempt, done: Done<Replies>): void {
    const { path, request, originalRead } = attempt;
    const settle: Done<Replies> = (error, replies) => {
      // The client has sent a read, so the expiry of fields does not count as its effect.
      if (originalRead !== undefined) request.call.markNotApplied();
      if (error instanceof DamagedCollectionError) this.damageLog.add(error);
      const restart = findRestart(attempt, error, replies);
      if (restart !== undefined && !request.call.ended) return this.restart(restart, attempt, done);
      // The job may have reserved memory after its caller had gone.
      if (request.call.ended) request.reservation?.release();
      if (restart === undefined) done(error, replies);
      else done(abandonedError(), undefined);
    };
    if (path === 'slot') this.router.execute(request, settle);
    else if (path === 'round') {
      const run = (runner: RoundRunner): Promise<Replies> => this.runInRound(request, runner);
      this.router.coordinate(Object.assign({ run }, request), settle);
    } else
      this.runWithoutKeys(request).then(
        (replies) => settle(undefined, replies),
        (cause: unknown) => settle(toKvError(cause), undefined),
      );
  }

  private restart(restart: Restart, attempt: JobAttempt, done: Done<Replies>): void {
    const { path, request, originalRead } = attempt;
    const { job, call, reservation } = request;
    switch (restart.kind) {
      case 'roundNeeded':
      case 'listingStalled':
        return this.start({ path: 'round', request, originalRead }, done);
      case 'heavy': {
        // A heavy job may queue behind other heavy jobs. It releases its reply memory first, so
        // that other large replies need not wait for it.
        reservation?.release();
        const heavy = { ...request, job: { ...job, isHeavy: true } };
        return this.start({ path: 'round', request: heavy, originalRead }, done);
      }
      case 'memoryNeeded':
        // The keys of one slot may have been separated by a pin during the wait.
        return reservation?.suspendCall(call, () =>
          this.start(path === 'slot' ? this.plan(request, originalRead) : attempt, done),
        );
      case 'scriptAborted':
        return this.start(attempt, done);
      case 'cursorNeeded':
        return this.startAfterFetch(restart.fetchState(), attempt, done);
      case 'fieldsDue':
        return this.start(this.plan({ ...request, isRead: false }, request), done);
      case 'expiryUnknown':
        return this.start(this.plan(restart.read), done);
      case 'slotNeeded': {
        const startKey = restart.key.length > 0 ? restart.key : keyInSlotZero;
        return done(new RebuildNeededError({ startKey }), undefined);
      }
      case 'scriptsNeeded':
        return done(new RebuildNeededError({ sendsHashes: false }), undefined);
    }
  }

  /** Starts a job again once it knows a cursor. Meanwhile it takes no place in its connection's flow control. */
  private startAfterFetch(fetched: Promise<void>, attempt: JobAttempt, done: Done<Replies>): void {
    const { path, request, originalRead } = attempt;
    const { call, reservation } = request;
    reservation?.release();
    call.markNotApplied();
    const requeue = call.suspend();
    const resume = (): void => {
      if (call.ended) done(abandonedError(), undefined);
      // The keys of one slot may have been separated by a pin during the wait.
      else this.start(path === 'slot' ? this.plan(request, originalRead) : attempt, done);
    };
    fetched.then(
      () => requeue(resume),
      (cause: unknown) => done(toKvError(cause), undefined),
    );
  }

  /** Creates a meter for work outside the executors. It rejects once the caller has gone. */
  createWorkMeter(call: Call): WorkMeter {
    return new WorkMeter(async () => {
      await RunQueue.of(this.clock).writes.wait();
      if (call.ended) throw abandonedError();
    });
  }

  /** Called by `chooseJobPath`. */
  slotOf(key: Uint8Array): Slot {
    return this.router.findSlot(key);
  }

  private async runWithoutKeys({ job, call }: RoutedJob): Promise<Replies> {
    const keyspace = new TransactionKeyspace({
      nowMs: this.clock.wallMs(),
      found: [],
      random: Math.random,
      work: this.createWorkMeter(call),
    });
    const replies = await job.execute(keyspace);
    // A client that has been told that its job had no effect must not see the job's messages.
    if (call.ended) throw abandonedError();
    job.onCommitted?.();
    return replies;
  }

  private runInRound(request: RoutedJob, runner: RoundRunner): Promise<Replies> {
    const { isRead: isReadOnly, growsData } = request;
    const [first = noKey] = request.job.keys;
    const isInSlot =
      request.reach === 'oneSlot'
        ? (key: Uint8Array): boolean => this.slotOf(key) === this.slotOf(first)
        : undefined;
    const runOnce: RunInRound = <T>(job: Job<T>, call: Call) =>
      new Promise<unknown>((resolve, reject) => {
        const { keys, loadsKeys = false, isHeavy = false } = job;
        const roundJob = {
          keys,
          valueKeys: job.listValueKeys?.(),
          loadsKeys,
          isHeavy,
          isInSlot,
          job,
          call,
          isReadOnly,
          isBlocking: job.blocking !== undefined,
          growsData,
          resolve,
          reject,
        };
        runner.submit<RedisRoundJob>(roundJob, this.executor);
      }) as Promise<T>;
    return this.blockedJobs
      .execute(request.job, request.call, runOnce)
      .catch(async (cause: unknown) => {
        // A read that lacks reply memory waits for it on this node. Forwarding the read to its
        // coordinator would only overload that node.
        if (cause instanceof RoundInterrupted && cause.cause instanceof ReplyMemoryError)
          throw cause.cause;
        // This wait is part of the attempt, so that the router retries a transient error in it.
        if (cause instanceof ListingStalled) await cause.waitForPage();
        throw cause;
      });
  }
}
