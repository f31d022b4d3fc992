/** The pace of a migration: its rate, which may change at any time, and rests for the sake of clients. */
import type { Clock } from '../../observe/clock.js';

/** Allowed lead over the rate without a wait: shorter waits cost more than they are worth. */
const waitMsMin = 20;
/** Time that was not used is not made up for beyond this. */
const idleCreditMsMax = 100;

export class Throttle {
  private readonly clock: Clock;
  /** Bytes sent ahead of the rate, as of `atMs`; below 0: behind it. */
  private bytesAhead = 0;
  private updatedMs: number;

  constructor(clock: Clock) {
    this.clock = clock;
    this.updatedMs = clock.monotonicMs();
  }

  add(bytes: number): void {
    this.bytesAhead += bytes;
  }

  /** Until the next piece may go, if the rate stays so; 0: it may. Asked again, it counts from then on. */
  waitMs(bytesPerSecond: number): number {
    const nowMs = this.clock.monotonicMs();
    const perMs = bytesPerSecond / 1000;
    this.bytesAhead = Math.max(
      this.bytesAhead - (nowMs - this.updatedMs) * perMs,
      -idleCreditMsMax * perMs,
    );
    this.updatedMs = nowMs;
    const waitMs = this.bytesAhead / perMs;
    return waitMs > waitMsMin ? waitMs : 0;
  }
}

/** Operations per second from which on a shard counts as busy. */
const busyOperationsPerSecond = 100;
const backoffMsMax = 1000;

/** Where clients are busy, as long again as a piece of work took is theirs alone. */
export class ClientBackoff {
  private readonly clock: Clock;
  private startedMs = 0;
  private idleMs = 0;
  private operations = 0;

  constructor(clock: Clock) {
    this.clock = clock;
  }

  /** `operations`: that clients had asked for by now. */
  begin(operations: number): void {
    this.startedMs = this.clock.monotonicMs();
    this.idleMs = 0;
    this.operations = operations;
  }

  /** Time since the beginning in which nothing was done anyway. */
  addIdleTime(ms: number): void {
    this.idleMs += ms;
  }

  /** Milliseconds to rest when the piece is done. */
  backoffMs(operations: number): number {
    const tookMs = this.clock.monotonicMs() - this.startedMs;
    const isBusy = (operations - this.operations) * 1000 >= tookMs * busyOperationsPerSecond;
    return isBusy ? Math.min(backoffMsMax, Math.max(0, tookMs - 2 * this.idleMs)) : 0;
  }
}
