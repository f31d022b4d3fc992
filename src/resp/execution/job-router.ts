/**
 * Chooses how a Redis job runs. A job in one slot goes to that slot's executor. If its client may use
 * any keys, a job that spans slots runs in a round instead, as does one that turns out to leave its
 * slot (rule D177). For example, a script that names a key of another slot is stopped without any
 * effect, and starts again as a transaction.
 */
import type { KvError } from '../../errors.js';
import type { Clock } from '../../observe/clock.js';
import type { Dispatch, Done, JobRequest } from '../../router/dispatch.js';
import type { Job, JobCall } from '../../shard/executor/job.js';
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
import { isCrossSlotError } from '../../shard/base/shard-errors.js';
import type { TransactionLink } from '../../shard/transactions/calls.js';
import type { RoundRunner } from '../../shard/transactions/job.js';
import { noKey } from '../../slots/slot.js';
import type { Reply } from '../protocol/reply.js';
import { createKeyLister, ListingStalled } from './round-listing.js';

type Replies = readonly Reply[];

/** Whether a job must stay in one slot, may leave it, or is expected to leave it. */
export type JobReach = 'oneSlot' | 'mayLeave' | 'leaves';

export interface RoutedJob extends JobRequest<Replies> {
  readonly reach: JobReach;
}

export interface JobRouterOptions extends Omit<RedisRoundExecutorOptions, 'listKeys'> {
  readonly clock: Clock;
  readonly link: TransactionLink;
}

export class JobRouter {
  private readonly dispatch: Dispatch;
  /** All jobs of this node have the same executor, so that they can share rounds. */
  private readonly executor: RedisRoundExecutor;
  private readonly blockedJobs: BlockedRoundJobs;

  constructor(dispatch: Dispatch, options: JobRouterOptions) {
    this.dispatch = dispatch;
    this.executor = new RedisRoundExecutor({
      ...options,
      listKeys: createKeyLister(dispatch, options.clock),
    });
    this.blockedJobs = new BlockedRoundJobs(options.clock, (request) =>
      awaitChangeAtOwner(options.link, request),
    );
  }

  execute(request: RoutedJob, done: Done<Replies>): void {
    const { reach, job } = request;
    if (reach === 'oneSlot') this.dispatch.execute(request, done);
    else if (reach === 'leaves' || this.spansSlots(job.keys)) this.coordinate(request, done);
    else
      this.dispatch.execute(request, (error, replies) => {
        if (error !== undefined && needsRound(job, error)) this.coordinate(request, done);
        else done(error, replies);
      });
  }

  private spansSlots(keys: readonly Uint8Array[]): boolean {
    if (keys.length < 2) return false;
    const slot = this.dispatch.findSlot(keys[0] ?? noKey);
    return keys.some((key) => this.dispatch.findSlot(key) !== slot);
  }

  private coordinate(request: RoutedJob, done: Done<Replies>): void {
    const run = (runner: RoundRunner): Promise<Replies> => this.runInRound(request, runner);
    this.dispatch.coordinate(Object.assign({ run }, request), done);
  }

  private runInRound(request: RoutedJob, runner: RoundRunner): Promise<Replies> {
    const { isRead: isReadOnly, growsData } = request;
    const runOnce: RunInRound = <T>(job: Job<T>, call: JobCall) =>
      new Promise<unknown>((resolve, reject) => {
        const { keys, loadsKeys = false } = job;
        const roundJob = {
          keys,
          valueKeys: job.listValueKeys?.(),
          loadsKeys,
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
        if (!(cause instanceof ListingStalled)) throw cause;
        await cause.waitForPage();
        return this.runInRound(request, runner);
      });
  }
}

/** Returns whether a round can run a job that has failed in one slot. Only a round can omit values. */
function needsRound({ keys, loadsKeys, listValueKeys }: Job<Replies>, error: KvError): boolean {
  if (isCrossSlotError(error)) return true;
  if (error.code !== 'KV_TOO_LARGE' || error.outcome !== 'notApplied') return false;
  return loadsKeys !== true && (listValueKeys?.() ?? keys).length < keys.length;
}
