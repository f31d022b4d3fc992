/**
 * Throttles commit notifications and follower applies in a busy group, which delays followers by up to two
 * heartbeat intervals and a tick. No write waits for a follower to learn of a commit or to apply it, yet each entry would cost two
 * messages and an engine batch on every follower.
 *
 * Only the first few commits of a tick are announced and applied immediately, and only one per heartbeat
 * interval while the group stays busy. The others travel with the next append, and are applied together.
 * Safety does not depend on this, because the delay is indistinguishable from a slow network or disk.
 */
import type { RaftOptions } from './options.js';

export class CommitThrottle {
  private readonly options: RaftOptions;
  /** The number of commits announced or applied in this tick. */
  private commitsThisTick = 0;
  /** True if the group was busy in the last tick in which throttling allowed an immediate commit. */
  private wasLastTickBusy = false;
  /** The remaining ticks until a busy group is allowed its next immediate commit. */
  private pausedTicks = 0;
  /** The remaining ticks during which throttling is suspended. */
  private suspendedTicks = 0;

  constructor(options: RaftOptions) {
    this.options = options;
  }

  /** True if the next commit should be announced or applied immediately. */
  get allowsImmediateCommit(): boolean {
    const { busyAfter = Infinity } = this.options;
    return (this.pausedTicks === 0 && this.commitsThisTick < busyAfter) || this.suspendedTicks > 0;
  }

  /**
   * True if applying entries should wait for a log write in progress, because the leader is waiting
   * for that write's acknowledgement. The value becomes false after a tick without any apply, so
   * continuous log writes cannot starve the state machine.
   */
  get waitsForLogWrite(): boolean {
    return this.wasLastTickBusy && this.suspendedTicks === 0;
  }

  recordCommit(): void {
    this.commitsThisTick++;
  }

  /**
   * Suspends throttling for an election timeout. Called for follower reads, which wait for commits to be
   * applied. The driver also starts such reads while a follower has watchers.
   */
  suspend(): void {
    this.suspendedTicks = this.options.electionTicks;
  }

  tick(): void {
    const { busyAfter = Infinity, heartbeatTicks } = this.options;
    if (this.pausedTicks > 0) this.pausedTicks--;
    else {
      this.wasLastTickBusy = this.commitsThisTick >= busyAfter;
      if (this.wasLastTickBusy) this.pausedTicks = heartbeatTicks - 1;
    }
    // A busy group probably stays busy, so allow only one immediate commit after the pause.
    this.commitsThisTick = this.wasLastTickBusy ? busyAfter - 1 : 0;
    if (this.suspendedTicks > 0) this.suspendedTicks--;
  }
}
