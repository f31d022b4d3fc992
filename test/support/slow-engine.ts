/**
 * An engine whose calls block the event loop, like RocksDB on a slow disk, and a helper that
 * measures the resulting stalls.
 */
import {
  MemoryEngine,
  type EngineBatch,
  type EngineIterator,
  type EngineScan,
  type IterateOptions,
  type KeyRange,
} from '../../storage/index.js';
import type { ManualClock } from './manual-clock.js';

export class SlowEngine extends MemoryEngine {
  /** Time by which each iterator page, step of a scan and write advances the manual clock. */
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

  override async openScan(range: KeyRange): Promise<EngineScan> {
    const scan = await super.openScan(range);
    return {
      run: (task, input) => {
        this.clock.stall(this.blockMs);
        return scan.run(task, input);
      },
      close: () => scan.close(),
    };
  }

  override write(batch: EngineBatch, options: { readonly sync: boolean }): Promise<void> {
    this.clock.stall(this.blockMs);
    return super.write(batch, options);
  }
}

/** Makes the engine open each scan `ms` after the call, like a worker thread that has to start first. */
export function delayScans(engine: MemoryEngine, clock: ManualClock, ms: number): void {
  const openScan = engine.openScan.bind(engine);
  engine.openScan = async (range) => {
    await new Promise<void>((resolve) => clock.after(ms, resolve));
    return openScan(range);
  };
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
