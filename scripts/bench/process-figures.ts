/** Reads the CPU time and memory of a process from /proc. Works only on Linux. */
import { readFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

/** Clock ticks per second in /proc/PID/stat. This is 100 on every Linux that Node.js supports. */
const ticksPerSecond = 100;

/** Returns the user and system CPU time of all threads of a process. */
export function readCpuSeconds(pid: number | undefined): number {
  const fields = readFileSync(`/proc/${pid}/stat`, 'utf8').split(') ')[1]?.split(' ') ?? [];
  return (Number(fields[11]) + Number(fields[12])) / ticksPerSecond;
}

export function readRssMiB(pid: number | undefined): number {
  const match = /VmRSS:\s+(\d+) kB/.exec(readFileSync(`/proc/${pid}/status`, 'utf8'));
  return Number(match?.[1]) / 1024;
}

export function sumCpuSeconds(pids: readonly number[]): number {
  return pids.reduce((sum, pid) => sum + readCpuSeconds(pid), 0);
}

const idleWindowMs = 250;
/** Processes count as idle if together they use at most this share of one core. */
const idleCoreShareMax = 0.2;

/** Waits until the processes have finished their background work. Returns false at the timeout. */
export async function waitUntilIdle(pids: readonly number[], timeoutMs: number): Promise<boolean> {
  const deadlineMs = performance.now() + timeoutMs;
  while (performance.now() < deadlineMs) {
    const before = sumCpuSeconds(pids);
    await sleep(idleWindowMs);
    if ((sumCpuSeconds(pids) - before) * 1000 <= idleCoreShareMax * idleWindowMs) return true;
  }
  return false;
}
