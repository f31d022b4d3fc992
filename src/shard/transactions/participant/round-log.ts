/**
 * Proposes the log entries of rounds. The prepares of one event-loop tick share an entry, and so do
 * its finishes. Each prepare is still validated on its own.
 */
import type { Group, ProposeOutcome } from '../../../group/group.js';
import type { Clock } from '../../../runtime/clock.js';
import { sleep } from '../../../runtime/waits.js';
import type { CommandResult } from '../../apply/command.js';
import {
  encodeCommitCommand,
  encodeDecideCommand,
  encodeFinishCommand,
  encodeFinishPieceCommand,
  encodePrepareCommand,
  encodeStageCommand,
} from '../../apply/transactions/commands.js';
import type { Commit, Finish, Vote } from '../../apply/transactions/part.js';
import type { Decide, Stage } from '../../apply/transactions/stage.js';
import { ProposalBatcher } from '../../base/proposal-batcher.js';

/** The delay before finishes are proposed again while the group's queue is full. */
const finishRetryMs = 5;

export interface RoundLogOptions {
  readonly group: Pick<Group<CommandResult>, 'propose' | 'atEndOfTick' | 'readFailure'>;
  readonly clock: Clock;
  /** Returns the log time with which each command is stamped. */
  readonly nowMs: () => number;
  readonly isLeading: () => boolean;
}

export class RoundLog {
  private readonly options: RoundLogOptions;
  private readonly prepares: ProposalBatcher<Uint8Array, Vote>;
  private readonly finishes: ProposalBatcher<Finish, Vote>;

  constructor(options: RoundLogOptions) {
    this.options = options;
    const { group, nowMs, isLeading } = options;
    const common = { group, isLeading, pickResult: pickVote };
    this.prepares = new ProposalBatcher({
      ...common,
      encode: (prepares) => encodePrepareCommand(prepares, nowMs()),
      measureBytes: ({ length }) => length,
    });
    this.finishes = new ProposalBatcher({
      ...common,
      encode: (finishes) => encodeFinishCommand(finishes, nowMs()),
      // A finish has only a few bytes, so those of one tick always fit in an entry.
      measureBytes: () => 0,
    });
  }

  /** Proposes a prepare that `encodePrepare` has encoded. */
  prepare(encoded: Uint8Array): Promise<ProposeOutcome<Vote>> {
    return this.prepares.add(encoded);
  }

  commit(commit: Commit): Promise<ProposeOutcome<Vote>> {
    return this.proposeAlone((logTimeMs) => encodeCommitCommand(commit, logTimeMs));
  }

  stage(stage: Stage): Promise<ProposeOutcome<Vote>> {
    return this.proposeAlone((logTimeMs) => encodeStageCommand(stage, logTimeMs));
  }

  decide(decide: Decide): Promise<ProposeOutcome<Vote>> {
    return this.proposeAlone((logTimeMs) => encodeDecideCommand(decide, logTimeMs));
  }

  finish(finish: Finish): Promise<ProposeOutcome<Vote>> {
    return this.retryWhileFull(() => this.finishes.add(finish));
  }

  finishPiece(finish: Finish): Promise<ProposeOutcome<Vote>> {
    const encode = (logTimeMs: number): Uint8Array => encodeFinishPieceCommand(finish, logTimeMs);
    return this.retryWhileFull(() => this.proposeAlone(encode));
  }

  /** Proposes a command at once, in an entry of its own. Rejects with RangeError if it cannot be encoded. */
  private proposeAlone(encode: (logTimeMs: number) => Uint8Array): Promise<ProposeOutcome<Vote>> {
    const { group, nowMs, isLeading } = this.options;
    return new Promise((done) => {
      if (!isLeading()) done({ kind: 'notApplied', reason: 'notLeader' });
      else
        group.propose(encode(nowMs()), (outcome) => {
          if (outcome.kind !== 'applied') done(outcome);
          else done({ ...outcome, result: pickVote(outcome.result, 0) });
        });
    });
  }

  /** A full queue delays a finish but never refuses it, because its locks hold up other work. */
  private async retryWhileFull(
    propose: () => Promise<ProposeOutcome<Vote>>,
  ): Promise<ProposeOutcome<Vote>> {
    for (;;) {
      const outcome = await propose();
      if (outcome.kind !== 'notApplied' || outcome.reason !== 'overloaded') return outcome;
      await sleep(this.options.clock, finishRetryMs);
    }
  }
}

function pickVote({ votes }: CommandResult, n: number): Vote {
  return votes?.[n] ?? 'changed';
}
