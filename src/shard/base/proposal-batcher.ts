/**
 * Group commit: the items that are added in one event-loop tick share one log entry.
 *
 * `apply` still validates each item on its own. For example, optimistic commits to three slots go
 * into one entry, and a conflict in one of them does not affect the other two.
 */
import { KiB } from '../../runtime/bytes.js';
import type { Group, ProposeOutcome } from '../../group/group.js';
import type { Cancel, Clock } from '../../runtime/clock.js';
import type { CommandResult } from '../apply/command.js';

export interface ProposalBatcherOptions<Item, Result> {
  readonly group: Pick<Group<CommandResult>, 'propose' | 'atEndOfTick' | 'readFailure'>;
  /** If this returns false when an entry is due, its items fail with `notLeader`. */
  readonly isLeading?: () => boolean;
  /** If this returns true when an item is added, the item fails with `overloaded`. */
  readonly isFull?: () => boolean;
  /**
   * If this is set, new items wait briefly for the entry in flight, as puts do, which makes the next
   * batch larger.
   */
  readonly pacingClock?: Pick<Clock, 'after'>;
  /** Encodes the entry of these items. Called just before it is proposed, and must not throw. */
  readonly encode: (items: readonly Item[]) => Uint8Array;
  readonly measureBytes: (item: Item) => number;
  /** Returns the result of an entry's n-th item. */
  readonly pickResult: (result: CommandResult, n: number) => Result;
}

/** The approximate size limit of a shared entry. A larger item is proposed alone. */
const entryBytesMax = 64 * KiB;
/**
 * The maximum time that writes wait for the previous entry to finish. After it they are proposed
 * anyway, which pipelines entries when a replica is distant or a disk is slow. Otherwise one entry at
 * a time is best: with two in flight, unary puts from 64 clients take 1.16 times the CPU.
 */
export const batchDelayMsMax = 10;

interface Pending<Item, Result> {
  readonly item: Item;
  readonly done: (outcome: ProposeOutcome<Result>) => void;
}

export class ProposalBatcher<Item, Result> {
  private readonly options: ProposalBatcherOptions<Item, Result>;
  private pending: Pending<Item, Result>[] = [];
  private pendingBytes = 0;
  private entriesInFlight = 0;
  /** Set while items are waiting for an entry in flight. */
  private cancelTimer: Cancel | undefined;

  constructor(options: ProposalBatcherOptions<Item, Result>) {
    this.options = options;
  }

  /** Adds an item to the next entry, and resolves to its own outcome. */
  add(item: Item): Promise<ProposeOutcome<Result>> {
    const { group, isFull, measureBytes } = this.options;
    if (isFull?.() === true) return Promise.resolve({ kind: 'notApplied', reason: 'overloaded' });
    const bytes = measureBytes(item);
    // A damaged leader refuses an entry that it could not apply, so each item gets its own.
    const isDamaged = group.readFailure !== undefined;
    if (isDamaged || this.pendingBytes + bytes > entryBytesMax) this.flush();
    this.pendingBytes += bytes;
    return new Promise((done) => {
      if (this.pending.push({ item, done }) === 1) this.scheduleFlush();
    });
  }

  private scheduleFlush(): void {
    const { group, pacingClock } = this.options;
    const canWait = this.entriesInFlight > 0 && this.pendingBytes < entryBytesMax;
    if (pacingClock === undefined || !canWait) group.atEndOfTick(this.flush);
    else this.cancelTimer = pacingClock.after(batchDelayMsMax, this.flush);
  }

  /** Proposes the waiting items now. */
  readonly flush = (): void => {
    const { pending } = this;
    if (pending.length === 0) return;
    this.cancelTimer?.();
    this.cancelTimer = undefined;
    this.entriesInFlight++;
    this.pending = [];
    this.pendingBytes = 0;
    const { group, isLeading, encode, pickResult } = this.options;
    const answer = (outcome: ProposeOutcome<CommandResult>): void => {
      if (--this.entriesInFlight === 0 && this.cancelTimer !== undefined) this.scheduleFlush();
      for (const [n, { done }] of pending.entries()) {
        if (outcome.kind !== 'applied') done(outcome);
        else done({ ...outcome, result: pickResult(outcome.result, n) });
      }
    };
    if (isLeading?.() === false) answer({ kind: 'notApplied', reason: 'notLeader' });
    else group.propose(encode(pending.map(({ item }) => item)), answer);
  };
}
