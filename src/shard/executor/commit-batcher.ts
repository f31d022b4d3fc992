/**
 * Group commit for the optimistic executor: the commits of one event-loop tick share one log entry.
 *
 * Each commit is still validated on its own. For example, commits to three slots go into one entry,
 * and a conflict in one of them does not affect the other two.
 */
import type { LogIndex } from '../../../raft/index.js';
import type { Group, ProposeOutcome } from '../../group/group.js';
import { encodeCommitsCommand } from '../apply/codecs/command-codec.js';
import type { CommandResult, CommitResult } from '../apply/command.js';
import { encodeCommit, type OptimisticCommit } from '../apply/commands/optimistic-commit.js';

export type CommitOutcome =
  | { readonly kind: 'applied'; readonly result: CommitResult; readonly index: LogIndex }
  | Exclude<ProposeOutcome<CommandResult>, { readonly kind: 'applied' }>;

/** The approximate size limit of one command. A larger commit is proposed alone. */
const commandBytesMax = 64 * 1024;

interface PendingCommit {
  readonly commit: Uint8Array;
  readonly done: (outcome: CommitOutcome) => void;
}

export class CommitBatcher {
  private readonly group: Pick<Group<CommandResult>, 'propose' | 'atEndOfTick'>;
  private readonly nowMs: () => number;
  private pending: PendingCommit[] = [];
  private pendingBytes = 0;

  /** `nowMs` returns the log time with which each command is stamped. */
  constructor(group: CommitBatcher['group'], nowMs: () => number) {
    this.group = group;
    this.nowMs = nowMs;
  }

  /**
   * Queues a commit for the next command. Rejects with RangeError if the commit cannot be encoded.
   */
  submit(commit: OptimisticCommit): Promise<CommitOutcome> {
    return new Promise((resolve) => {
      const encoded = encodeCommit(commit);
      const bytes = encoded.length;
      if (this.pendingBytes + bytes > commandBytesMax) this.propose();
      if (this.pending.length === 0)
        this.group.atEndOfTick(() => {
          this.propose();
        });
      this.pending.push({ commit: encoded, done: resolve });
      this.pendingBytes += bytes;
    });
  }

  private propose(): void {
    const { pending } = this;
    if (pending.length === 0) return;
    this.pending = [];
    this.pendingBytes = 0;
    const command = encodeCommitsCommand(
      pending.map(({ commit }) => commit),
      this.nowMs(),
    );
    this.group.propose(command, (outcome) => {
      for (const [n, { done }] of pending.entries()) {
        if (outcome.kind !== 'applied') done(outcome);
        else
          done({
            kind: 'applied',
            index: outcome.index,
            result: outcome.result.commitResults?.[n] ?? 'changed',
          });
      }
    });
  }
}
