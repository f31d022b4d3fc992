/**
 * Gives each Redis command a deadline, because the Redis protocol has none.
 *
 * Invariant: a command is reported as a failure of the cluster only if its shard has no leader.
 * For example, a SET that waits 20 s behind a large commit succeeds, whereas a GET on a node that is cut
 * off fails within 10 s.
 */
import { jobBudget } from '../../config/job-budget.js';
import { KvError, notAppliedError, type Outcome } from '../../runtime/errors.js';
import type { Clock } from '../../runtime/clock.js';
import { Call } from '../../shard/base/call.js';
import { findGiveUpMs } from '../../wire/give-up-time.js';
import type { Deadlines, DeadlineWaiter } from './deadlines.js';
import { retryDelayMs } from './retry-window.js';

/**
 * The timeout is long enough to execute and apply the longest job, and short enough to look up the
 * job's receipt afterwards.
 */
export const commandTimeoutMs = jobBudget.milliseconds + 15_000;
/**
 * A command fails when two consecutive checks find no leader. A single check might coincide with an
 * ordinary election.
 */
const leaderCheckMs = 5000;
const clientCheckMs = 250;

export interface CommandWait {
  /** Returns false if this node knows that the command's shard has no leader. */
  readonly hasLeader: () => boolean;
  /**
   * Returns true if the client has disconnected, which cancels the command. Set this only for read-only
   * commands, because the cancellation reports that nothing was applied.
   */
  readonly isAbandoned?: (() => boolean) | undefined;
  readonly timeoutMs?: number | undefined;
  /** The timeout of a blocking command. The checks for a leader begin only after it. */
  readonly blockingMs?: number | undefined;
}

interface Timers {
  readonly clock: Clock;
  readonly deadlines: Deadlines;
}

export class CommandDeadline implements DeadlineWaiter {
  readonly call: Call;
  /** The time of the next check. The command's own deadline is that of `call`. */
  deadlineMs = 0;
  waiterIndex = 0;
  private nextLeaderCheckMs: number;
  private hadLeader = true;
  private readonly startMs: number;
  private readonly timers: Timers;
  private readonly wait: CommandWait;
  private readonly reject: (error: KvError) => void;

  constructor(timers: Timers, wait: CommandWait, reject: (error: KvError) => void) {
    const { timeoutMs = commandTimeoutMs, blockingMs = 0 } = wait;
    this.timers = timers;
    this.wait = wait;
    this.reject = reject;
    this.startMs = timers.clock.monotonicMs();
    this.call = new Call(this.startMs + timeoutMs);
    this.nextLeaderCheckMs = this.startMs + Math.min(timeoutMs, blockingMs + leaderCheckMs);
    this.scheduleCheck(this.startMs);
  }

  private scheduleCheck(nowMs: number): void {
    const clientMs = this.wait.isAbandoned === undefined ? Infinity : nowMs + clientCheckMs;
    this.deadlineMs = Math.min(this.nextLeaderCheckMs, clientMs);
    this.timers.deadlines.add(this);
  }

  end(): void {
    this.call.end();
    this.timers.deadlines.remove(this);
  }

  /**
   * Rejects the command. If it has used up its time waiting for its slot, the error becomes a timeout,
   * which clients do not retry.
   */
  fail(error: KvError): void {
    this.end();
    const giveUpMs = findGiveUpMs(this.startMs, this.startMs + commandTimeoutMs);
    const isLate = this.timers.clock.monotonicMs() + retryDelayMs >= giveUpMs;
    this.reject(isLate && error.code === 'KV_MOVING' ? commandTimeoutError(error.outcome) : error);
  }

  expire(): void {
    const nowMs = this.timers.clock.monotonicMs();
    if (this.wait.isAbandoned?.() === true)
      this.fail(notAppliedError('KV_CANCELLED', 'the connection is closed'));
    else if (nowMs < this.nextLeaderCheckMs) this.scheduleCheck(nowMs);
    else this.checkLeader(nowMs);
  }

  private checkLeader(nowMs: number): void {
    const { call } = this;
    const hasLeader = this.wait.hasLeader();
    const isOver = nowMs >= call.deadlineMs;
    const outcome = call.mayHaveApplied ? 'unknown' : 'notApplied';
    if (!hasLeader && (isOver || !this.hadLeader)) this.fail(leaderlessError(outcome));
    else if (isOver) this.fail(commandTimeoutError(outcome));
    else {
      this.hadLeader = hasLeader;
      this.nextLeaderCheckMs = Math.min(call.deadlineMs, nowMs + leaderCheckMs);
      this.scheduleCheck(nowMs);
    }
  }
}

export function commandTimeoutError(outcome: Outcome): KvError {
  return new KvError(
    'the command has run or waited for too long: do less at once, or reduce the load',
    { code: 'KV_DEADLINE', outcome },
  );
}

function leaderlessError(outcome: Outcome): KvError {
  const code = outcome === 'unknown' ? 'KV_UNKNOWN_OUTCOME' : 'KV_UNAVAILABLE';
  return new KvError('no answer in time, and the shard has no leader', { code, outcome });
}
