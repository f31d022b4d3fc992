/** Keeps the load generator and the nodes on different cores. Works only on Linux. */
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

function pinProcesses(pids: readonly number[], cores: readonly number[]): void {
  for (const pid of pids)
    execFileSync('taskset', ['--all-tasks', '--pid', '--cpu-list', cores.join(), String(pid)]);
}

/**
 * Runs `measure` with the clients on the last core, and the nodes on all others. Without this, a higher
 * offered rate would take CPU time from the nodes. A machine with one core runs all on that core.
 */
export async function runOnSeparateCores(
  { clients, nodes }: Readonly<Record<'clients' | 'nodes', readonly number[]>>,
  measure: () => Promise<void>,
): Promise<void> {
  const cores = listAllowedCores();
  pinProcesses(clients, cores.slice(-1));
  pinProcesses(nodes, cores.length > 1 ? cores.slice(0, -1) : cores);
  await measure();
  pinProcesses([...clients, ...nodes], cores);
}
