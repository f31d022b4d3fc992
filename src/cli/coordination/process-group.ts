/** Signals a process group, and finds out whether any of its processes still runs. */
import { readdirSync, readFileSync } from 'node:fs';
import { messageOf } from '../../runtime/errors.js';

const isNoSuchProcess = (error: unknown): boolean =>
  (error as NodeJS.ErrnoException).code === 'ESRCH';

export function signalGroup(group: number, signal: NodeJS.Signals): void {
  try {
    process.kill(-group, signal);
  } catch (error) {
    if (!isNoSuchProcess(error))
      console.error(`cannot send ${signal} to the command: ${messageOf(error)}`);
  }
}

export function isGroupRunning(group: number): boolean {
  try {
    process.kill(-group, 0);
  } catch (error) {
    if (isNoSuchProcess(error)) return false;
  }
  // One scan can miss a process that is forked meanwhile, so two must agree.
  return !(process.platform === 'linux' && hasOnlyZombies(group) && hasOnlyZombies(group));
}

/** In a container without an init process, orphans are never reaped, and stay in their group as zombies. */
function hasOnlyZombies(group: number): boolean {
  const pids = readdirSync('/proc').map(Number).filter(Number.isInteger);
  let hasZombie = false;
  // This is polled, so it starts near the group's id, where it usually finds a running member at once.
  for (const pid of pids.toSorted((a, b) => Math.abs(a - group) - Math.abs(b - group))) {
    const member = readProcess(pid);
    if (member?.group !== group) continue;
    if (!member.isZombie) return false;
    hasZombie = true;
  }
  return hasZombie;
}

/** Returns undefined if the process has gone, or is hidden from this user. */
function readProcess(
  pid: number,
): { readonly group: number; readonly isZombie: boolean } | undefined {
  let stat: string;
  try {
    stat = readFileSync(`/proc/${pid}/stat`, 'latin1');
  } catch {
    return undefined;
  }
  // The fields of proc_pid_stat(5) follow the program's name, which may contain any character.
  const { 0: state, 2: group, 17: threads } = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
  return { group: Number(group), isZombie: state === 'Z' && Number(threads) <= 1 };
}
