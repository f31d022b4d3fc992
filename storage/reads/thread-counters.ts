/**
 * Reads the Linux scheduler's counters for the calling thread. They tell whether a slow call has
 * slept, for example on the disk, and how long it has waited for a core.
 */
import { existsSync, openSync, readSync } from 'node:fs';

export interface ThreadCounters {
  /** The number of voluntary context switches. A thread that is preempted has none. */
  readonly sleeps: number;
  /** The total time for which the thread was runnable but had no core. */
  readonly runQueueMs: number;
}

const nsPerMs = 1e6;
/** The status file has about 1.5 KB, and more on machines with many cores. */
const buffer = Buffer.allocUnsafeSlow(16 * 1024);

/**
 * Returns a function that reads a file of this thread in `/proc`, or returns '' if there is none.
 * The file stays open until the thread ends, because opening it costs more than reading it.
 */
function createReader(name: string): () => string {
  const path = `/proc/thread-self/${name}`;
  if (!existsSync(path)) return () => '';
  let descriptor: number | undefined;
  return () => {
    try {
      descriptor ??= openSync(path, 'r');
      return buffer.toString('latin1', 0, readSync(descriptor, buffer, 0, buffer.length, 0));
    } catch {
      // The process may be out of file descriptors, so the next call tries again.
      return '';
    }
  };
}

const readStatus = createReader('status');
const readSchedulerStatistics = createReader('schedstat');

/** Returns undefined outside Linux. `runQueueMs` stays 0 if the kernel does not measure it. */
export function readThreadCounters(): ThreadCounters | undefined {
  const sleeps = /^voluntary_ctxt_switches:\s*(\d+)/m.exec(readStatus())?.[1];
  if (sleeps === undefined) return undefined;
  const [, runQueueNs = 0] = readSchedulerStatistics().split(' ');
  return { sleeps: Number(sleeps), runQueueMs: Number(runQueueNs) / nsPerMs };
}
