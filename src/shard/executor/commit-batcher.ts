/** The runs that are planned in one turn of the event loop go into the log as one command, whatever their slots. */
import type { Group, ProposeOutcome } from '../../group/group.js';
import { encodeRunsCommand } from '../apply/command-codec.js';
import type { CommandResult, RunResult } from '../apply/command.js';
import { encodeRun, type Run } from '../apply/optimistic-commit.js';

export type RunOutcome =
  | { readonly kind: 'applied'; readonly result: RunResult }
  | Exclude<ProposeOutcome<CommandResult>, { readonly kind: 'applied' }>;

/** Bytes of values in one command, about. A larger run goes alone. */
const bytesMax = 64 * 1024;

interface WaitingRun {
  readonly run: Uint8Array;
  readonly done: (outcome: RunOutcome) => void;
}

export class TurnRuns {
  private readonly group: Pick<Group<CommandResult>, 'propose' | 'atEndOfTurn'>;
  private readonly nowMs: () => number;
  private waiting: WaitingRun[] = [];
  private bytes = 0;

  /** `nowMs`: log time, asked when a command is proposed. */
  constructor(group: TurnRuns['group'], nowMs: () => number) {
    this.group = group;
    this.nowMs = nowMs;
  }

  /** Rejects with RangeError for a run that cannot be encoded. */
  log(run: Run): Promise<RunOutcome> {
    return new Promise((resolve) => {
      const encoded = encodeRun(run);
      const bytes = encoded.length;
      if (this.bytes + bytes > bytesMax) this.propose();
      if (this.waiting.length === 0)
        this.group.atEndOfTurn(() => {
          this.propose();
        });
      this.waiting.push({ run: encoded, done: resolve });
      this.bytes += bytes;
    });
  }

  private propose(): void {
    const { waiting } = this;
    if (waiting.length === 0) return;
    this.waiting = [];
    this.bytes = 0;
    const command = encodeRunsCommand(
      waiting.map(({ run }) => run),
      this.nowMs(),
    );
    this.group.propose(command, (outcome) => {
      for (const [n, { done }] of waiting.entries()) {
        if (outcome.kind !== 'applied') done(outcome);
        else done({ kind: 'applied', result: outcome.result.runs?.[n] ?? 'changed' });
      }
    });
  }
}
