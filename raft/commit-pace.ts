/**
 * Lets the followers of a busy group apply up to three ticks later. No write waits for a follower to learn of its commit or to
 * apply it, yet for each entry this costs two messages and an engine batch on every follower.
 *
 * So only the first few commits of a tick are told and applied at once, and only one while the group stays busy. Later ones
 * travel with the next append or wait for the next tick, and are applied together. Safety never depends on this: it looks
 * like a slow network, or a slow disk.
 */
import type { RaftOptions } from './options.js';

export class CommitPace {
  private readonly options: RaftOptions;
  /** Commits that this tick has told, or applied. */
  private used = 0;
  /** The last tick reached `busyAfter`. */
  private wasBusy = false;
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

  /**
   * Even a prompt apply waits while the log is written: the leader waits for that acknowledgement, and not for the apply.
   * A tick without any apply ends this, so a log that is always written cannot starve it.
   */
  get yieldsToLog(): boolean {
    return this.wasBusy && this.hurriedTicks === 0;
  }

  use(): void {
    this.used++;
  }

  /** Notes a read on a follower. It waits for what is committed, and more reads are likely to follow. */
  hurry(): void {
    this.hurriedTicks = this.options.electionTicks;
  }

  tick(): void {
    const { busyAfter = Infinity } = this.options;
    // A group that was busy most likely still is: once is enough to catch up.
    this.wasBusy = this.used >= busyAfter;
    this.used = this.wasBusy ? busyAfter - 1 : 0;
    if (this.hurriedTicks > 0) this.hurriedTicks--;
  }
}
