/**
 * Runs a Redis job in its slot's executor or in a round, as `chooseJobPath` decides. If its client may
 * use any keys, a job that turns out to leave its slot starts again in a round (rule D177). For example,
 * a script that names a key of another slot is stopped without any effect, and becomes a transaction.
 * A job that is too heavy for one log entry starts again in a round too, on any port (rule D285).
 * A read that finds due hash fields starts again as a write, which logs their expiry (rule D440).
 * A job that finds no memory for a large reply waits here, outside all locks, and starts again (rule D480).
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
import { chooseJobPath, needsRound } from './choose-path.js';
import { createKeyLister, ListingStalled } from './round-listing.js';
import type { RoutedJob } from '../store/store.js';
import { HeavyJobError } from '../../shard/executor/job-size.js';
import { RunQueue } from '../../runtime/run-queue.js';
import { abandonedError } from '../../shard/base/shard-errors.js';
import { DamageLog } from '../../shard/base/damage-log.js';
import { DamagedCollectionError } from '../../shard/values/damage.js';
import { WorkMeter } from '../../shard/values/work-meter.js';
import { FieldsDueError } from '../../shard/values/field-expiry/expire-fields.js';

type Replies = readonly Reply[];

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
    this.route(request, (error, replies) => {
      if (error instanceof DamagedCollectionError) this.damageLog.add(error);
      if (error instanceof FieldsDueError) this.restartAsWrite(request, done);
      else done(error, replies);
    });
  }

  /**
   * Runs a read as a write, so that it can expire hash fields. It changes nothing else, so it is
   * retried after an unknown outcome until the call's deadline.
   */
  private restartAsWrite(read: RoutedJob, done: Done<Replies>): void {
    this.route({ ...read, isRead: false }, (error, replies) => {
      read.call.markNotApplied();
      if (error instanceof DamagedCollectionError) this.damageLog.add(error);
      if (error?.code === 'KV_UNKNOWN_OUTCOME' && !read.call.ended) this.execute(read, done);
      else done(error, replies);
    });
  }

  private route(request: RoutedJob, done: Done<Replies>): void {
    const { reach, job } = request;
    if (chooseJobPath(reach, job.keys, this) === 'round') this.coordinate(request, done);
    else
      this.router.execute(request, (error, replies) => {
        if (error instanceof ReplyMemoryError)
          request.reservation?.suspendCall(request.call, () => this.route(request, done));
        else if (error instanceof HeavyJobError) {
          // A heavy job may queue behind other heavy jobs. It releases its reply memory first, so
          // that other large replies need not wait for it.
          request.reservation?.release();
          this.coordinate({ ...request, job: { ...job, isHeavy: true } }, done);
        } else if (error !== undefined && reach !== 'oneSlot' && needsRound(job, error))
          this.coordinate(request, done);
        else done(error, replies);
      });
  }

  /** Creates a meter for the work before a job is executed. It rejects once the caller has gone. */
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

  private coordinate(request: RoutedJob, done: Done<Replies>): void {
    const run = (runner: RoundRunner): Promise<Replies> => this.runInRound(request, runner);
    this.router.coordinate(Object.assign({ run }, request), (error, replies) => {
      if (error instanceof ReplyMemoryError)
        request.reservation?.suspendCall(request.call, () => this.coordinate(request, done));
      else done(error, replies);
    });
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
        if (!(cause instanceof ListingStalled)) throw cause;
        await cause.waitForPage();
        return this.runInRound(request, runner);
      });
  }
}
