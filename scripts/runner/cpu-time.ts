/** Measures the CPU time of this process, together with the processes that it has started. */
import { readFileSync } from 'node:fs';

/** Linux reports CPU times in this unit, whatever the frequency of the kernel's timer. */
const ticksPerSecond = 100;

/** Returns undefined if the process has gone, or if the system has no such file in /proc. */
function readProcessFile(pid: number, name: string): string | undefined {
  try {
    return readFileSync(`/proc/${pid}/${name}`, 'utf8');
  } catch (error) {
    const { code = '' } = error as NodeJS.ErrnoException;
    if (['ENOENT', 'ESRCH', 'EACCES'].includes(code)) return undefined;
    throw error;
  }
}

/**
 * Returns the CPU time of a process and its descendants. Linux adds a child's time to its parent's
 * when the parent waits for it, also after SIGKILL. Children that still run are read one by one.
 * Only an orphan, whose parent has ended before it, is missed.
 */
function readTreeCpuSeconds(pid: number): number | undefined {
  const stat = readProcessFile(pid, 'stat');
  if (stat === undefined) return undefined;
  // The fields after the program's name begin with the third. The 14th to 17th are utime, stime,
  // cutime and cstime.
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
  let seconds =
    fields.slice(11, 15).reduce((sum, field) => sum + Number(field), 0) / ticksPerSecond;
  for (const child of readProcessFile(pid, `task/${pid}/children`)?.match(/\d+/g) ?? [])
    seconds += readTreeCpuSeconds(Number(child)) ?? 0;
  return seconds;
}

/** Without Linux's /proc, the result omits the child processes. */
export function readCpuSeconds(): number {
  const { user, system } = process.cpuUsage();
  return readTreeCpuSeconds(process.pid) ?? (user + system) / 1e6;
}
