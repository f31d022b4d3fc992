/** How often each slot is read and written, as the leader sees it: to find the hot ones. */
import type { Clock } from '../observe/clock.js';
import type { Slot } from '../slots/slot.js';
import { SlotTable } from '../slots/slot-table.js';

/** Operations are counted for so long before they count as a rate, ms. */
const windowMs = 10_000;

export class SlotLoad {
  private readonly clock: Clock;
  private startedMs: number;
  /** Operations since the start of the node. */
  total = 0;
  private current = new SlotTable<number>();
  /** Counts of the last whole window. */
  private previous = new SlotTable<number>();

  constructor(clock: Clock) {
    this.clock = clock;
    this.startedMs = clock.monotonicMs();
  }

  count(slot: Slot): void {
    this.total++;
    this.current.set(slot, (this.current.get(slot) ?? 0) + 1);
  }

  /** Called with each batch of operations, so that nothing is counted into an old window. */
  rotateWindow(): void {
    const elapsedMs = this.clock.monotonicMs() - this.startedMs;
    if (elapsedMs < windowMs) return;
    this.previous = elapsedMs < 2 * windowMs ? this.current : new SlotTable();
    this.current = new SlotTable();
    this.startedMs += Math.floor(elapsedMs / windowMs) * windowMs;
  }

  /** Operations per second in the last whole window. */
  getRate(slot: Slot): number {
    return ((this.previous.get(slot) ?? 0) * 1000) / windowMs;
  }
}
