/**
 * Keeps a busy group from throttling its commits (`raft/commit-throttle.ts`) while a client waits for this
 * follower to apply them, as a watcher does.
 *
 * A follower read suspends the throttle of both the follower and its leader for an election timeout. So the
 * follower starts a read of its own twice in that time, which needs no further kind of message.
 *
 * Invariant: only new entries cause such a read, so a waiting client keeps no idle group awake.
 */
import type { Message } from '../../raft/index.js';
import type { Clock } from '../runtime/clock.js';

export class CommitDemand {
  private readonly clock: Clock;
  private readonly intervalTicks: number;
  /** Until this monotonic time, a watcher waits for this follower to apply new entries. */
  private untilMs = Number.NEGATIVE_INFINITY;
  private nextReadTick = 0;

  constructor(clock: Clock, electionTicks: number) {
    this.clock = clock;
    this.intervalTicks = electionTicks / 2;
  }

  /** Records that a client waits for the entries of the next `ms` milliseconds. */
  extend(ms: number): void {
    this.untilMs = Math.max(this.untilMs, this.clock.monotonicMs() + ms);
  }

  /** Returns true if the driver must start a read, now that `message` has arrived in Raft tick `tick`. */
  takeRead(message: Message, tick: number): boolean {
    if (message.type !== 'append' || message.entries.length === 0) return false;
    if (tick < this.nextReadTick || this.clock.monotonicMs() >= this.untilMs) return false;
    this.nextReadTick = tick + this.intervalTicks;
    return true;
  }
}
