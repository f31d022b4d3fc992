/** Reads the CPU time and memory of a process from /proc. Works only on Linux. */
import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

/** Clock ticks per second in /proc/PID/stat. This is 100 on every Linux that Node.js supports. */
const ticksPerSecond = 100;

/** Positions of the user time in a `stat` file, after the name. The system time follows each. */
const statFields = { own: 11, children: 13 };

function parseCpuSeconds(stat: string, field: number): number {
  const fields = stat.slice(stat.lastIndexOf(') ') + 2).split(' ');
  return (Number(fields[field]) + Number(fields[field + 1])) / ticksPerSecond;
}

/** Returns the user and system CPU time of all threads of a process. */
export function readCpuSeconds(pid: number | undefined): number {
  return parseCpuSeconds(readFileSync(`/proc/${pid}/stat`, 'utf8'), statFields.own);
}

/** Returns the CPU time of this process's children that have exited. */
export function readChildCpuSeconds(): number {
  return parseCpuSeconds(readFileSync('/proc/self/stat', 'utf8'), statFields.children);
}

/** Returns the `stat` file of a thread, or undefined if the thread has ended. */
function readThreadStat(pid: number, thread: string): string | undefined {
  try {
    return readFileSync(`/proc/${pid}/task/${thread}/stat`, 'utf8');
  } catch (error) {
    if (error instanceof Error && /^(ENOENT|ESRCH)/.test(error.message)) return undefined;
    throw error;
  }
}

/** Returns the CPU time of the running threads that `isCounted` selects. */
export function readThreadCpuSeconds(
  pids: readonly number[],
  isCounted: (thread: { readonly name: string; readonly isMain: boolean }) => boolean,
): number {
  let seconds = 0;
  for (const pid of pids)
    for (const thread of readdirSync(`/proc/${pid}/task`)) {
      const stat = readThreadStat(pid, thread);
      if (stat === undefined) continue;
      const name = stat.slice(stat.indexOf('(') + 1, stat.lastIndexOf(')'));
      if (isCounted({ name, isMain: Number(thread) === pid }))
        seconds += parseCpuSeconds(stat, statFields.own);
    }
  return seconds;
}

export function readRssMiB(pid: number | undefined): number {
  const match = /VmRSS:\s+(\d+) kB/.exec(readFileSync(`/proc/${pid}/status`, 'utf8'));
  return Number(match?.[1]) / 1024;
}

export function readPeakRssMiB(pid: number): number {
  const match = /VmHWM:\s+(\d+) kB/.exec(readFileSync(`/proc/${pid}/status`, 'utf8'));
  return Number(match?.[1]) / 1024;
}

/** Returns the highest resident memory of a process since its start or the previous call. */
export function takePeakRssMiB(pid: number): number {
  const peakMib = readPeakRssMiB(pid);
  // The value 5 makes Linux reset the peak to the current size.
  writeFileSync(`/proc/${pid}/clear_refs`, '5');
  return peakMib;
}

export function sumCpuSeconds(pids: readonly number[]): number {
  return pids.reduce((sum, pid) => sum + readCpuSeconds(pid), 0);
}

/** Processes count as idle if together they use at most this share of one core. */
const idleCoreShareMax = 0.2;

/** Waits until the processes have finished their background work. Returns false at the timeout. */
export async function waitUntilIdle(
  pids: readonly number[],
  timeoutMs: number,
  idleWindowMs = 250,
): Promise<boolean> {
  const deadlineMs = performance.now() + timeoutMs;
  while (performance.now() < deadlineMs) {
    const before = sumCpuSeconds(pids);
    await sleep(idleWindowMs);
    if ((sumCpuSeconds(pids) - before) * 1000 <= idleCoreShareMax * idleWindowMs) return true;
  }
  return false;
}
