/**
 * Spreads the large apply batches of all groups of a node over event-loop ticks. A state machine
 * yields within a long batch, but 64 groups that each take one step would still block the loop.
 * Groups get their turns in order of arrival, and small batches never wait.
 */
import { KiB } from '../runtime/bytes.js';
import type { Clock } from '../runtime/clock.js';

export const smallBatchBytesMax = 4 * KiB;
const tickBytesMax = 64 * KiB;
/**
 * The bytes that are charged to the tick's budget when a state machine resumes after a yield. A new
 * batch is charged its size, but at most this, because a larger one yields and is then charged again.
 */
export const resumeCostBytes = tickBytesMax / 2;

export class ApplyTurns {
  private tickBytes = 0;
  private readonly waiting = new Set<object>();
  private readonly clock: Pick<Clock, 'atEndOfTick'>;

  constructor(clock: ApplyTurns['clock']) {
    this.clock = clock;
  }

  /** Resolves when a group may apply `bytes`. Rejects if `awaitNextTick` does. */
  async wait(bytes: number, awaitNextTick: () => Promise<void>): Promise<void> {
    const ticket = {};
    this.waiting.add(ticket);
    try {
      while (this.tickBytes >= tickBytesMax || this.waiting.values().next().value !== ticket)
        await awaitNextTick();
    } finally {
      this.waiting.delete(ticket);
    }
    if (this.tickBytes === 0) this.clock.atEndOfTick(() => (this.tickBytes = 0));
    this.tickBytes += Math.min(bytes, resumeCostBytes);
  }
}
