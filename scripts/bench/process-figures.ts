/** Reads the CPU time and memory of a process from /proc. Works only on Linux. */
import { readFileSync } from 'node:fs';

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
