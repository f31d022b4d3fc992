/** Logs denied requests with a per-user rate limit, so that repeated attempts cannot fill the disk. */
import type { Clock } from '../runtime/clock.js';
import type { Log } from '../observe/log.js';

const linesPerUserMax = 10;
const rateLimitWindowMs = 1000;
/** The maximum number of users counted separately. All further users share one counter. */
const trackedUsersMax = 1000;

export class DenialLog {
  private readonly log: Log;
  private readonly clock: Clock;
  /** The number of denials per user in the current second. */
  private counts = new Map<string, number>();

  constructor(log: Log, clock: Clock) {
    this.log = log;
    this.clock = clock;
  }

  /** Logs a denial. `user` is empty if the caller is not authenticated. */
  add(user: string, reason: string): void {
    if (this.counts.size === 0)
      this.clock.after(rateLimitWindowMs, () => {
        this.logSummary();
      });
    const name = this.counts.has(user) || this.counts.size < trackedUsersMax ? user : '';
    const count = (this.counts.get(name) ?? 0) + 1;
    this.counts.set(name, count);
    if (count <= linesPerUserMax) this.log('warn', { user, reason }, 'refused');
  }

  private logSummary(): void {
    const { counts } = this;
    this.counts = new Map();
    for (const [user, count] of counts)
      if (count > linesPerUserMax)
        this.log('warn', { user, more: count - linesPerUserMax }, 'refused more within a second');
  }
}
