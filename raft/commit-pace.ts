/**
 * Lets the followers of a busy group fall a tick behind. No write waits for a follower to learn of its commit or to apply it,
 * yet for each entry this costs two messages and an engine batch on every follower.
 *
 * So only the first few commits of a tick are told and applied at once. Later ones travel with the next append or wait for
 * the next tick, and are applied together. Safety never depends on this: it looks like a slow network, or a slow disk.
 */
import type { RaftOptions } from './options.js';

export class CommitPace {
  private readonly options: RaftOptions;
  /** Commits that this tick has told, or applied. */
  private used = 0;
  /** Ticks for which nothing is put off. */
  private hurriedTicks = 0;

  constructor(options: RaftOptions) {
    this.options = options;
  }

  /** The next commit is to be told, or applied, at once. */
  get isPrompt(): boolean {
    const { busyAfter = Infinity } = this.options;
    return this.used < busyAfter || this.hurriedTicks > 0;
  }

  use(): void {
    this.used++;
  }

  /** Notes a read on a follower. It waits for what is committed, and more reads are likely to follow. */
  hurry(): void {
    this.hurriedTicks = this.options.electionTicks;
  }

  tick(): void {
    this.used = 0;
    if (this.hurriedTicks > 0) this.hurriedTicks--;
  }
}
