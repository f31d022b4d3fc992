/**
 * Lets a server accept a burst of connections quickly, as when all clients reconnect after a
 * failover. Node.js accepts only one connection per port in each event-loop tick. If every new
 * connection were served at once, each tick would also commit one small write, and the last of 1,000
 * clients would wait for a second.
 *
 * New connections therefore stay paused until a tick passes without another one. A single
 * connection waits for just one more tick.
 */
import type { Readable } from 'node:stream';
import type { Clock } from '../runtime/clock.js';

/** The longest time for which a connection stays paused while others keep arriving. */
export const acceptBatchMsMax = 250;

export class AcceptBatch {
  private readonly clock: Pick<Clock, 'atEndOfTick' | 'monotonicMs'>;
  private readonly paused: Pick<Readable, 'resume'>[] = [];

  constructor(clock: AcceptBatch['clock']) {
    this.clock = clock;
  }

  /** Pauses a socket that has just been accepted, and resumes it with the rest of its batch. */
  add(socket: Pick<Readable, 'pause' | 'resume'>): void {
    socket.pause();
    if (this.paused.push(socket) === 1)
      this.resumeAfterBurst(0, this.clock.monotonicMs() + acceptBatchMsMax);
  }

  private resumeAfterBurst(previousCount: number, deadlineMs: number): void {
    this.clock.atEndOfTick(() => {
      const count = this.paused.length;
      if (count > previousCount && this.clock.monotonicMs() < deadlineMs)
        this.resumeAfterBurst(count, deadlineMs);
      else for (const socket of this.paused.splice(0)) socket.resume();
    });
  }
}
