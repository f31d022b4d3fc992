/**
 * Group commit: the items that are added in one event-loop tick share one log entry.
 *
 * `apply` still validates each item on its own. For example, optimistic commits to three slots go
 * into one entry, and a conflict in one of them does not affect the other two.
 */
import { KiB } from '../../bytes.js';
import type { Group, ProposeOutcome } from '../../group/group.js';
import type { CommandResult } from '../apply/command.js';

export interface ProposalBatcherOptions<Item, Result> {
  readonly group: Pick<Group<CommandResult>, 'propose' | 'atEndOfTick'>;
  /** If this returns false when an entry is due, its items fail with `notLeader`. */
  readonly isLeading?: () => boolean;
  /** Encodes the entry of these items. Called just before it is proposed, and must not throw. */
  readonly encode: (items: readonly Item[]) => Uint8Array;
  readonly measureBytes: (item: Item) => number;
  /** Returns the result of an entry's n-th item. */
  readonly pickResult: (result: CommandResult, n: number) => Result;
}

/** The approximate size limit of a shared entry. A larger item is proposed alone. */
const entryBytesMax = 64 * KiB;

interface Pending<Item, Result> {
  readonly item: Item;
  readonly done: (outcome: ProposeOutcome<Result>) => void;
}

export class ProposalBatcher<Item, Result> {
  private readonly options: ProposalBatcherOptions<Item, Result>;
  private pending: Pending<Item, Result>[] = [];
  private pendingBytes = 0;

  constructor(options: ProposalBatcherOptions<Item, Result>) {
    this.options = options;
  }

  /** Adds an item to the next entry, and resolves to its own outcome. */
  add(item: Item): Promise<ProposeOutcome<Result>> {
    const { group, measureBytes } = this.options;
    const bytes = measureBytes(item);
    if (this.pendingBytes + bytes > entryBytesMax) this.flush();
    this.pendingBytes += bytes;
    return new Promise((done) => {
      if (this.pending.push({ item, done }) === 1) group.atEndOfTick(this.flush);
    });
  }

  private readonly flush = (): void => {
    const { pending } = this;
    if (pending.length === 0) return;
    this.pending = [];
    this.pendingBytes = 0;
    const { group, isLeading, encode, pickResult } = this.options;
    const answer = (outcome: ProposeOutcome<CommandResult>): void => {
      for (const [n, { done }] of pending.entries()) {
        if (outcome.kind !== 'applied') done(outcome);
        else done({ ...outcome, result: pickResult(outcome.result, n) });
      }
    };
    if (isLeading?.() === false) answer({ kind: 'notApplied', reason: 'notLeader' });
    else group.propose(encode(pending.map(({ item }) => item)), answer);
  };
}
