/** Gives the nodes' event loops cores of their own. Works only on Linux. */
import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';

/** Returns the cores on which this process may run. */
function listAllowedCores(): number[] {
  const list = /Cpus_allowed_list:\s*(\S+)/.exec(readFileSync('/proc/self/status', 'utf8'))?.[1];
  if (list === undefined) throw new Error('/proc/self/status does not list the allowed cores');
  return list.split(',').flatMap((range) => {
    const [first = 0, last = first] = range.split('-').map(Number);
    return Array.from({ length: last - first + 1 }, (_, n) => first + n);
  });
}

/** Pins the main thread of each process, or all its threads. */
function pinThreads(
  threads: 'main' | 'all',
  pids: readonly number[],
  cores: readonly number[],
): void {
  const flags = threads === 'all' ? ['--all-tasks'] : [];
  for (const pid of pids)
    execFileSync('taskset', [...flags, '--pid', '--cpu-list', cores.join(), String(pid)]);
}

/**
 * Runs `measure` with the nodes' event loops on the first half of the cores, and all else on the other
 * half. Otherwise a higher offered rate would take CPU time from the loops, and RocksDB's compactions
 * would change their capacity from one second to the next. A machine with one core runs all on that core.
 */
export async function runWithPinnedLoops(
  { clients, nodes }: Readonly<Record<'clients' | 'nodes', readonly number[]>>,
  measure: () => Promise<void>,
): Promise<void> {
  const cores = listAllowedCores();
  pinThreads('all', [...clients, ...nodes], cores.slice(Math.floor(cores.length / 2)));
  pinThreads('main', nodes, cores.slice(0, Math.max(1, Math.floor(cores.length / 2))));
  await measure();
  pinThreads('all', [...clients, ...nodes], cores);
}
