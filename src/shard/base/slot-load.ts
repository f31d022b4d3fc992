/**
 * Counts the reads and writes of each slot in fixed time windows, so that the leader can report hot
 * slots.
 */
import { loadWindowMs } from '../../observe/key-sampler.js';
import type { Clock } from '../../runtime/clock.js';
import type { Slot } from '../../slots/slot.js';
import { SlotTable } from '../../slots/slot-table.js';

export class SlotLoad {
  private readonly clock: Clock;
  private windowStartMs: number;
  /** The number of operations since the node started. */
  total = 0;
  private currentCounts = new SlotTable<number>();
  /** The counts of the last complete window. */
  private previousCounts = new SlotTable<number>();

  constructor(clock: Clock) {
    this.clock = clock;
    this.windowStartMs = clock.monotonicMs();
  }

  count(slot: Slot): void {
    this.total++;
    this.currentCounts.set(slot, (this.currentCounts.get(slot) ?? 0) + 1);
  }

  /**
   * Starts a new window if the current one is over. Call this before counting each batch of
   * operations.
   */
  rotateWindow(): void {
    const elapsedMs = this.clock.monotonicMs() - this.windowStartMs;
    if (elapsedMs < loadWindowMs) return;
    this.previousCounts = elapsedMs < 2 * loadWindowMs ? this.currentCounts : new SlotTable();
    this.currentCounts = new SlotTable();
    this.windowStartMs += Math.floor(elapsedMs / loadWindowMs) * loadWindowMs;
  }

  /** Returns a slot's operations per second in the last complete window. */
  getRate(slot: Slot): number {
    return ((this.previousCounts.get(slot) ?? 0) * 1000) / loadWindowMs;
  }
}
