/**
 * Group commit for writes: those of one event-loop tick share one log entry. While an entry is in
 * flight, new writes are briefly collected for the next one.
 *
 * Invariant: each write keeps its order and its own result. For example, puts from 64 clients cost
 * one append, send, sync and apply, and a failed condition in one of them does not affect the
 * others.
 *
 * Each shard paces its own entries. Releasing those of all local leaders together would share more
 * syncs, but is not measurably faster.
 */
import type { Group, ProposeOutcome } from '../../group/group.js';
import type { Cancel, Clock } from '../../runtime/clock.js';
import { WritesEncoder } from '../apply/codecs/command-codec.js';
import type { CommandResult, Write, WriteResult } from '../apply/command.js';
import { batchDelayMsMax } from '../base/proposal-batcher.js';
import { tryReserve, type ReplyBudget } from '../base/reply-budget.js';
import { LingerPolicy, lingerMsMax } from './linger-policy.js';

/** The outcome of the writes of one `add` call. `results` is in the order of the writes. */
export type WriteOutcome =
  | {
      readonly kind: 'applied';
      readonly logTimeMs: number;
      readonly results: readonly WriteResult[];
    }
  | Exclude<ProposeOutcome<CommandResult>, { readonly kind: 'applied' }>;

export type WriteOutcomeCallback = (outcome: WriteOutcome) => void;

/**
 * A command is proposed once it reaches this size. A request this large is proposed alone, so that
 * it cannot get other writes rejected.
 */
const commandBytesMax = 64 * 1024;
/**
 * With N commands in flight, the next may grow to N times `commandBytesMax`, up to this factor. It
 * has to wait for them anyway, and each command has a fixed cost on every replica.
 */
const commandGrowthFactorMax = 4;
/**
 * The growth factor applies only to commands with fewer writes than this, because applying many
 * writes blocks the event loop, however small they are.
 */
const growableWriteCountMax = 1000;

interface PendingRequest {
  /** The index of the request's first write within the command. */
  readonly from: number;
  /** The number of writes in the request. */
  readonly count: number;
  readonly done: WriteOutcomeCallback;
}

export class WriteBatcher {
  private readonly group: Pick<Group<CommandResult>, 'propose' | 'atEndOfTick'>;
  private readonly clock: Pick<Clock, 'after'>;
  private readonly nowMs: () => number;
  private encoder = new WritesEncoder();
  private requests: PendingRequest[] = [];
  /** The reply budget of each write's request, which limits the previous values that it returns. */
  private budgets: ReplyBudget[] = [];
  private readonly lingerPolicy: LingerPolicy;
  private commandsInFlight = 0;
  private isProposalScheduled = false;
  /** Set while writes are waiting for a command in flight. */
  private cancelBatchTimer: Cancel | undefined;
  /** Set while the batch lingers for clients that are expected to write again. */
  private cancelLingerTimer: Cancel | undefined;

  /** `nowMs` returns the log time with which each command is stamped. */
  constructor(group: WriteBatcher['group'], clock: WriteBatcher['clock'], nowMs: () => number) {
    this.group = group;
    this.clock = clock;
    this.nowMs = nowMs;
    this.lingerPolicy = new LingerPolicy(nowMs);
  }

  get isEmpty(): boolean {
    return this.requests.length === 0;
  }

  /**
   * Adds writes to the next command. `done` is called exactly once, never synchronously. If the
   * writes cannot be encoded, this throws instead, because in the log they would stop every
   * replica.
   */
  add(writes: readonly Write[], budget: ReplyBudget, done: WriteOutcomeCallback): void {
    const { count, size } = this.encoder;
    this.encoder.addAll(writes);
    const isLarge = this.encoder.size - size >= commandBytesMax;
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

  /** True if no write is queued or in flight. */
  get isIdle(): boolean {
    return this.isEmpty && this.commandsInFlight === 0;
  }

  /** Proposes the queued writes now, so that they precede the next proposal in the log. */
  flush(): void {
    this.propose();
  }

  /**
   * Flushes the queued writes, which then fail as `notApplied` and can be retried at the new
   * leader.
   */
  onLeadershipLost(): void {
    this.propose();
  }

  private get isFull(): boolean {
    const { size, count } = this.encoder;
    const growth =
      count < growableWriteCountMax ? Math.min(this.commandsInFlight, commandGrowthFactorMax) : 1;
    return size >= commandBytesMax * Math.max(1, growth);
  }

  private scheduleProposal(): void {
    if (this.isProposalScheduled || this.requests.length === 0) return;
    if (this.commandsInFlight > 0) {
      this.cancelBatchTimer ??= this.clock.after(batchDelayMsMax, () => {
        this.propose();
      });
    } else if (this.lingerPolicy.shouldLinger(this.encoder.count)) {
      // Wait for the end of the tick, because timers run before the sockets are read.
      this.cancelLingerTimer ??= this.clock.after(lingerMsMax, () => {
        this.proposeAtEndOfTick();
      });
    } else this.proposeAtEndOfTick();
  }

  /** Proposes the queued writes in this tick, without waiting for the commands in flight. */
  proposeAtEndOfTick(): void {
    if (this.isProposalScheduled) return;
    this.isProposalScheduled = true;
    this.group.atEndOfTick(() => {
      this.isProposalScheduled = false;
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
    this.lingerPolicy.onBatchProposed(encoder.count);
    this.requests = [];
    this.budgets = [];
    this.encoder = new WritesEncoder();
    this.commandsInFlight++;
    const done = (outcome: ProposeOutcome<CommandResult>): void => {
      if (outcome.kind === 'applied')
        this.lingerPolicy.onCommandAnswered(budgets.length + this.encoder.count);
      this.commandsInFlight--;
      // Proposing the next command right here would help a single client. But it would miss the
      // other writes of this tick, which costs 64 clients 8 % of their rate.
      this.scheduleProposal();
      if (outcome.kind !== 'applied') {
        for (const { done } of requests) done(outcome);
        return;
      }
      const { logTimeMs, results } = outcome.result;
      for (const { from, count, done } of requests)
        done({ kind: 'applied', logTimeMs, results: results.slice(from, from + count) });
    };
    this.group.propose(encoder.finish(this.nowMs()), done, (n, bytes) =>
      tryReserve(budgets[n], bytes),
    );
  }
}
