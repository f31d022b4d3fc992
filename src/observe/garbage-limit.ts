/**
 * Collects garbage early when the process nears its memory limit. V8 does not know that limit, and
 * lets the heap and its buffers grow to several times what is live before it collects them.
 */
import { getHeapStatistics, setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import type { Cancel, Clock } from '../runtime/clock.js';

export const garbageCheckIntervalMs = 200;
/** Below this part of the limit, V8 alone decides when to collect. */
const residentFractionMin = 0.75;
/** A collection pauses the node, so it waits until it could free this part of the limit. */
const growthFractionMin = 1 / 12;

export interface ProcessMemory {
  readonly readResidentBytes: () => number;
  /** Returns the size of the JavaScript heap and its buffers, including garbage. */
  readonly readManagedBytes: () => number;
  readonly collectGarbage: () => void;
}

let exposedGc: (() => void) | undefined;

const thisProcess: ProcessMemory = {
  readResidentBytes: () => {
    try {
      return process.memoryUsage.rss();
    } catch {
      // The call opens a file, which fails while the process has no descriptor left. Assume the worst.
      return Infinity;
    }
  },
  readManagedBytes: () => {
    const statistics = getHeapStatistics();
    return statistics.used_heap_size + statistics.external_memory;
  },
  collectGarbage: () => {
    if (exposedGc === undefined) {
      setFlagsFromString('--expose-gc');
      exposedGc = runInNewContext('gc') as () => void;
    }
    exposedGc();
  },
};

export function limitGarbage(
  limitBytes: number,
  clock: Clock,
  memory: ProcessMemory = thisProcess,
): Cancel {
  /** The lowest size since the last forced collection, which estimates what is live. */
  let liveBytes = Infinity;
  return clock.every(garbageCheckIntervalMs, () => {
    const managedBytes = memory.readManagedBytes();
    liveBytes = Math.min(liveBytes, managedBytes);
    if (managedBytes - liveBytes < limitBytes * growthFractionMin) return;
    if (memory.readResidentBytes() < limitBytes * residentFractionMin) return;
    memory.collectGarbage();
    liveBytes = memory.readManagedBytes();
  });
}
