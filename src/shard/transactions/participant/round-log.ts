/**
 * Proposes the log entries of rounds. The prepares of one event-loop tick share an entry, and so do
 * its finishes. Each prepare is still validated on its own.
 */
import type { Group, ProposeOutcome } from '../../../group/group.js';
import type { Clock } from '../../../observe/clock.js';
import type { CommandResult } from '../../apply/command.js';
import {
  encodeCommitCommand,
  encodeFinishCommand,
  encodePrepareCommand,
} from '../../apply/transactions/commands.js';
import type { Commit, Finish, Vote } from '../../apply/transactions/part.js';

/** The approximate size limit of a shared entry. A larger prepare is proposed alone. */
const commandBytesMax = 64 * 1024;
/** The delay before finishes are proposed again while the group's queue is full. */
const finishRetryMs = 5;

interface Pending<T> {
  readonly item: T;
  readonly done: (outcome: ProposeOutcome<Vote>) => void;
}

export interface RoundLogOptions {
  readonly group: Pick<Group<CommandResult>, 'propose' | 'atEndOfTick'>;
  readonly clock: Clock;
  /** Returns the log time with which each command is stamped. */
  readonly nowMs: () => number;
  readonly isLeading: () => boolean;
}

export class RoundLog {
  private readonly options: RoundLogOptions;
  private readonly prepares: Pending<Uint8Array>[] = [];
  private prepareBytes = 0;
  private readonly finishes: Pending<Finish>[] = [];

  constructor(options: RoundLogOptions) {
    this.options = options;
  }

  /** Proposes a prepare that `encodePrepare` has encoded. */
  prepare(item: Uint8Array): Promise<ProposeOutcome<Vote>> {
    return new Promise((done) => {
      if (this.prepareBytes + item.length > commandBytesMax) this.proposePrepares();
      this.prepareBytes += item.length;
      if (this.prepares.push({ item, done }) > 1) return;
      this.options.group.atEndOfTick(() => {
        this.proposePrepares();
      });
    });
  }

  /** Rejects with RangeError if the commit cannot be encoded. */
  commit(item: Commit): Promise<ProposeOutcome<Vote>> {
    return new Promise((done) => {
      this.propose([{ item, done }], (logTimeMs) => encodeCommitCommand(item, logTimeMs));
    });
  }

  /** A full queue delays a finish but never refuses it, because its locks hold up other work (T4). */
  async finish(item: Finish): Promise<ProposeOutcome<unknown>> {
    const { group, clock } = this.options;
    for (;;) {
      const outcome = await new Promise<ProposeOutcome<Vote>>((done) => {
        if (this.finishes.push({ item, done }) > 1) return;
        group.atEndOfTick(() => {
          const pending = this.finishes.splice(0);
          const items = pending.map((each) => each.item);
          this.propose(pending, (logTimeMs) => encodeFinishCommand(items, logTimeMs));
        });
      });
      if (outcome.kind !== 'notApplied' || outcome.reason !== 'overloaded') return outcome;
      await new Promise<void>((resolve) => clock.after(finishRetryMs, resolve));
    }
  }

  private proposePrepares(): void {
    const pending = this.prepares.splice(0);
    const items = pending.map(({ item }) => item);
    this.prepareBytes = 0;
    if (pending.length > 0)
      this.propose(pending, (logTimeMs) => encodePrepareCommand(items, logTimeMs));
  }

  private propose<T>(pending: readonly Pending<T>[], encode: (ms: number) => Uint8Array): void {
    const { group, nowMs, isLeading } = this.options;
    const answer = (outcome: ProposeOutcome<CommandResult>): void => {
      for (const [n, { done }] of pending.entries()) {
        if (outcome.kind !== 'applied') done(outcome);
        else done({ ...outcome, result: outcome.result.votes?.[n] ?? 'changed' });
      }
    };
    if (isLeading()) group.propose(encode(nowMs()), answer);
    else answer({ kind: 'notApplied', reason: 'notLeader' });
  }
}
