/** The runs that are planned in one turn of the event loop go into the log as one command, whatever their slots. */
import type { Group, ProposeOutcome } from '../../group/group.js';
import { encodeCommitsCommand } from '../apply/command-codec.js';
import type { CommandResult, CommitResult } from '../apply/command.js';
import { encodeCommit, type OptimisticCommit } from '../apply/optimistic-commit.js';

export type CommitOutcome =
  | { readonly kind: 'applied'; readonly result: CommitResult }
  | Exclude<ProposeOutcome<CommandResult>, { readonly kind: 'applied' }>;

/** Bytes of values in one command, about. A larger run goes alone. */
const bytesMax = 64 * 1024;

interface PendingCommit {
  readonly commit: Uint8Array;
  readonly done: (outcome: CommitOutcome) => void;
}

export class CommitBatcher {
  private readonly group: Pick<Group<CommandResult>, 'propose' | 'atEndOfTick'>;
  private readonly nowMs: () => number;
  private pending: PendingCommit[] = [];
  private bytes = 0;

  /** `nowMs`: log time, asked when a command is proposed. */
  constructor(group: CommitBatcher['group'], nowMs: () => number) {
    this.group = group;
    this.nowMs = nowMs;
  }

  /** Rejects with RangeError for a run that cannot be encoded. */
  submit(commit: OptimisticCommit): Promise<CommitOutcome> {
    return new Promise((resolve) => {
      const encoded = encodeCommit(commit);
      const bytes = encoded.length;
      if (this.bytes + bytes > bytesMax) this.propose();
      if (this.pending.length === 0)
        this.group.atEndOfTick(() => {
          this.propose();
        });
      this.pending.push({ commit: encoded, done: resolve });
      this.bytes += bytes;
    });
  }

  private propose(): void {
    const { pending } = this;
    if (pending.length === 0) return;
    this.pending = [];
    this.bytes = 0;
    const command = encodeCommitsCommand(
      pending.map(({ commit }) => commit),
      this.nowMs(),
    );
    this.group.propose(command, (outcome) => {
      for (const [n, { done }] of pending.entries()) {
        if (outcome.kind !== 'applied') done(outcome);
        else done({ kind: 'applied', result: outcome.result.commitResults?.[n] ?? 'changed' });
      }
    });
  }
}
