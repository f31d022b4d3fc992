/**
 * The writes that come in one turn of the event loop go into the log as one command: one entry to
 * append, send, sync and apply instead of one for each client. While a command is on its way to be
 * applied, what comes is gathered for the next, for a while. Each write keeps its own result.
 */
import type { Group, ProposeOutcome } from '../group/group.js';
import type { Cancel, Clock } from '../observe/clock.js';
import { WritesEncoder } from './apply/command-codec.js';
import type { CommandResult, Write, WriteResult } from './apply/command.js';
import { tryReserve, type ReplyBudget } from './reply-budget.js';
import { LingerPolicy, lingerMsMax } from './linger-policy.js';

/** What becomes of some writes that were proposed together; `results` in their order. */
export type WriteOutcome =
  | {
      readonly kind: 'applied';
      readonly logTimeMs: number;
      readonly results: readonly WriteResult[];
    }
  | Exclude<ProposeOutcome<CommandResult>, { readonly kind: 'applied' }>;

export type WriteDone = (outcome: WriteOutcome) => void;

/**
 * A command that is as large is proposed at once; writes that are as large go alone, so that no
 * other write is refused because of them.
 */
const bytesMax = 64 * 1024;
/**
 * Behind N commands the next one may be N times as large, up to this factor. It would wait for them anyway, and each command
 * has fixed costs on every replica.
 */
const growthMax = 4;
/** A command does not grow beyond so many writes: their apply blocks the event loop, however small they are. */
const grownCountMax = 1000;
/**
 * Writes are gathered for no longer: where a command is on its way for long (a far replica, a slow disk),
 * others follow it. Otherwise one after the other is best: with a second one on its way at once an unary
 * put of 64 clients takes 1.16 times the CPU.
 */
const batchDelayMsMax = 10;

interface PendingRequest {
  readonly from: number;
  readonly count: number;
  readonly done: WriteDone;
}

export class WriteBatcher {
  private readonly group: Pick<Group<CommandResult>, 'propose' | 'atEndOfTick'>;
  private readonly clock: Pick<Clock, 'after'>;
  private readonly nowMs: () => number;
  private encoder = new WritesEncoder();
  private requests: PendingRequest[] = [];
  /** By write: for the old values that those of its call bring. */
  private budgets: ReplyBudget[] = [];
  private readonly linger: LingerPolicy;
  private inFlight = 0;
  private isScheduled = false;
  /** Set while writes are gathered behind a command. */
  private cancelBatchTimer: Cancel | undefined;
  /** Set while they wait for returning writers. */
  private cancelLingerTimer: Cancel | undefined;

  /** `nowMs`: log time, asked when a command is proposed. */
  constructor(group: WriteBatcher['group'], clock: WriteBatcher['clock'], nowMs: () => number) {
    this.group = group;
    this.clock = clock;
    this.nowMs = nowMs;
    this.linger = new LingerPolicy(nowMs);
  }

  get isEmpty(): boolean {
    return this.requests.length === 0;
  }

  /**
   * `done` is called exactly once, never synchronously. Throws for writes that cannot be encoded, and
   * then never calls it: in the log they would stop every replica.
   */
  add(writes: readonly Write[], budget: ReplyBudget, done: WriteDone): void {
    const { count, size } = this.encoder;
    this.encoder.addAll(writes);
    const isLarge = this.encoder.size - size >= bytesMax;
    if (count > 0 && isLarge) {
      this.encoder.rewind({ count, size });
      this.propose();
      this.add(writes, budget, done);
      return;
    }
    this.requests.push({ from: count, count: writes.length, done });
    for (const _ of writes) this.budgets.push(budget);
    if (isLarge || this.isFull) this.propose();
    else this.scheduleProposal();
  }

  /** No write is gathered or on its way. */
  get isIdle(): boolean {
    return this.isEmpty && this.inFlight === 0;
  }

  /** Proposes what is gathered, so that it comes before the next proposal. */
  flush(): void {
    this.propose();
  }

  /** This replica does not lead any more: what is still here was not applied, and can go elsewhere. */
  onLeadershipLost(): void {
    this.propose();
  }

  private get isFull(): boolean {
    const { size, count } = this.encoder;
    const growth = count < grownCountMax ? Math.min(this.inFlight, growthMax) : 1;
    return size >= bytesMax * Math.max(1, growth);
  }

  private scheduleProposal(): void {
    if (this.isScheduled || this.requests.length === 0) return;
    if (this.inFlight > 0) {
      this.cancelBatchTimer ??= this.clock.after(batchDelayMsMax, () => {
        this.propose();
      });
    } else if (this.linger.shouldLinger(this.encoder.count)) {
      // At the end of the turn: timers run before the sockets are read.
      this.cancelLingerTimer ??= this.clock.after(lingerMsMax, () => {
        this.proposeAtEndOfTick();
      });
    } else this.proposeAtEndOfTick();
  }

  private proposeAtEndOfTick(): void {
    if (this.isScheduled) return;
    this.isScheduled = true;
    this.group.atEndOfTick(() => {
      this.isScheduled = false;
      this.propose();
    });
  }

  private propose(): void {
    const { requests, budgets, encoder } = this;
    this.cancelBatchTimer?.();
    this.cancelBatchTimer = undefined;
    this.cancelLingerTimer?.();
    this.cancelLingerTimer = undefined;
    if (requests.length === 0) return;
    this.linger.onProposed(encoder.count);
    this.requests = [];
    this.budgets = [];
    this.encoder = new WritesEncoder();
    this.inFlight++;
    const done = (outcome: ProposeOutcome<CommandResult>): void => {
      if (outcome.kind === 'applied') this.linger.onAnswered(budgets.length + this.encoder.count);
      this.inFlight--;
      this.scheduleProposal();
      if (outcome.kind !== 'applied') {
        for (const { done } of requests) done(outcome);
        return;
      }
      const { logTimeMs, results } = outcome.result;
      // Emptied, because old tables of the group's proposals keep this closure until a full garbage collection.
      for (const { from, count, done } of requests.splice(0))
        done({ kind: 'applied', logTimeMs, results: results.slice(from, from + count) });
    };
    this.group.propose(encoder.finish(this.nowMs()), done, (n, bytes) =>
      tryReserve(budgets[n], bytes),
    );
  }
}
