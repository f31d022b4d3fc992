/**
 * An engine whose calls block the event loop, like RocksDB on a slow disk, and a helper that
 * measures the resulting stalls.
 */
import {
  MemoryEngine,
  type EngineBatch,
  type EngineIterator,
  type IterateOptions,
} from '../../storage/index.js';
import type { ManualClock } from './manual-clock.js';

export class SlowEngine extends MemoryEngine {
  /** Time by which each iterator page and each write advances the manual clock. */
  blockMs = 0;
  private readonly clock: ManualClock;

  constructor(clock: ManualClock) {
    super();
    this.clock = clock;
  }

  override iterate(options: IterateOptions): EngineIterator {
    const iterator = super.iterate(options);
    return {
      next: () => {
        this.clock.stall(this.blockMs);
        return iterator.next();
      },
      close: () => iterator.close(),
    };
  }

  override write(batch: EngineBatch, options: { readonly sync: boolean }): Promise<void> {
    this.clock.stall(this.blockMs);
    return super.write(batch, options);
  }
}

/** Runs `work`, and returns the longest time on the manual clock between two event-loop ticks. */
export async function longestStall(
  clock: ManualClock,
  work: () => Promise<unknown>,
): Promise<number> {
  let [lastMs, longestMs, isDone] = [clock.monotonicMs(), 0, false];
  const measure = (): void => {
    longestMs = Math.max(longestMs, clock.monotonicMs() - lastMs);
    lastMs = clock.monotonicMs();
    if (!isDone) setImmediate(measure);
  };
  setImmediate(measure);
  try {
    await work();
  } finally {
    isDone = true;
    measure();
  }
  return longestMs;
}
