/**
 * Counts the followers that have a client's writes on disk, for WAIT.
 *
 * Invariant: the count includes only followers whose leader has reported an acknowledgement of a
 * commit index that was read after WAIT started. That index covers every acknowledged
 * write, so connections need not remember what they wrote. The count is the lowest of all shards,
 * and a shard that does not answer has 0.
 */
import type { ShardReplicationReply } from '../../../proto/messages.js';
import { KvError } from '../../runtime/errors.js';
import type { Clock } from '../../runtime/clock.js';
import { Backoff } from '../../runtime/retry.js';
import { sleep } from '../../runtime/waits.js';

export interface ReplicaWaitsOptions {
  readonly clock: Pick<Clock, 'monotonicMs' | 'after'>;
  readonly listShards: () => readonly number[];
  /** Asks the leader of a shard. Rejects with KvError. */
  readonly fetchReplication: (shard: number) => Promise<ShardReplicationReply>;
}

/** The answer of each shard, or undefined for a shard that gave none. */
type Poll = ReadonlyMap<number, ShardReplicationReply | undefined>;

/** A shorter timeout is extended to this for the first poll, without which the count would be 0. */
const firstPollMs = 250;
/** The pause between two polls doubles from 1 ms to this. */
const pauseMsMax = 500;
/** The maximum timer delay. A Node.js timer longer than 2^31 ms would fire at once. */
const timerDelayMsMax = 3_600_000;

export class ReplicaWaits {
  private readonly options: ReplicaWaitsOptions;
  private runningPoll: Promise<unknown> = Promise.resolve();
  /** The poll that starts when the running one ends. All waiting clients share it. */
  private nextPoll: Promise<Poll> | undefined;

  constructor(options: ReplicaWaitsOptions) {
    this.options = options;
  }

  /** Resolves with the count once it reaches `wanted`, the time is up, or the signal aborts. */
  async wait(wanted: number, timeoutMs: number, signal: AbortSignal | undefined): Promise<number> {
    const { clock } = this.options;
    const deadlineMs = clock.monotonicMs() + timeoutMs;
    const getRemainingMs = (): number => deadlineMs - clock.monotonicMs();
    const targets = new Map<number, number>();
    let [count, pollMs] = [0, Math.max(timeoutMs, firstPollMs)];
    const pauses = new Backoff(1, pauseMsMax);
    for (; pollMs > 0 && signal?.aborted !== true; pollMs = getRemainingMs()) {
      const poll = await this.waitAtMost(pollMs, signal, this.poll());
      if (poll !== undefined) count = Math.max(count, countFollowers(poll, targets));
      if (count >= wanted || getRemainingMs() <= 0) break;
      await sleep(clock, Math.min(pauses.nextMs(), getRemainingMs()), signal);
    }
    return count;
  }

  /** Returns a poll that starts after this call. The running one may predate the caller's writes. */
  private poll(): Promise<Poll> {
    return (this.nextPoll ??= this.runningPoll.then(() => {
      const poll = this.askAllShards();
      [this.runningPoll, this.nextPoll] = [Promise.allSettled([poll]), undefined];
      return poll;
    }));
  }

  private async askAllShards(): Promise<Poll> {
    const { listShards, fetchReplication } = this.options;
    const answers = listShards().map(async (shard) => {
      try {
        return [shard, await fetchReplication(shard)] as const;
      } catch (cause) {
        if (cause instanceof KvError) return [shard, undefined] as const;
        throw cause;
      }
    });
    return new Map(await Promise.all(answers));
  }

  /** Resolves with the result of `work`, or with undefined after the delay or a later abort. */
  private waitAtMost<T>(
    delayMs: number,
    signal: AbortSignal | undefined,
    work: Promise<T>,
  ): Promise<T | undefined> {
    return new Promise((resolve, reject) => {
      const end = (result?: T): void => {
        cancel();
        signal?.removeEventListener('abort', giveUp);
        resolve(result);
      };
      const giveUp = (): void => end();
      const cancel = this.options.clock.after(Math.min(delayMs, timerDelayMsMax), giveUp);
      signal?.addEventListener('abort', giveUp);
      work.then(end, reject);
    });
  }
}

/** Counts the followers that have reached `targets`, which keeps each shard's first commit index. */
function countFollowers(poll: Poll, targets: Map<number, number>): number {
  let lowest = poll.size === 0 ? 0 : Infinity;
  for (const [shard, reply] of poll) {
    if (reply !== undefined && !targets.has(shard)) targets.set(shard, reply.commitIndex);
    const target = targets.get(shard) ?? Infinity;
    lowest = Math.min(
      lowest,
      reply?.followerIndexes.filter((index) => index >= target).length ?? 0,
    );
  }
  return lowest;
}
