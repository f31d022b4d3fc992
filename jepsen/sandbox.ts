/**
 * Runs the test in its own network, mount and PID namespaces. The bridge, packet filter, mounts and
 * nodes then disappear with the last process, however the run ends. This needs root or user
 * namespaces; otherwise the test runs unsandboxed on loopback.
 */
import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { findExecutable, tieToParentProcess } from './shell.js';

/** This environment variable is set inside the sandbox, to "root" or "user". */
const sandboxVariable = 'QUORATE_JEPSEN_SANDBOX';
const forwardedSignals = ['SIGINT', 'SIGTERM', 'SIGHUP'] as const;

export type SandboxKind = 'root' | 'user' | 'none';

/** Returns the kind of sandbox that this process runs in. */
export function detectSandbox(): SandboxKind {
  const value = process.env[sandboxVariable];
  return value === 'root' || value === 'user' ? value : 'none';
}

const unshareFlags = ['--net', '--mount', '--pid', '--fork', '--kill-child', '--mount-proc'];

/**
 * Runs this program again inside a sandbox. Returns its exit code, or undefined if no sandbox can
 * be entered.
 */
export async function rerunInSandbox(): Promise<number | undefined> {
  const unshare = findExecutable('unshare');
  if (unshare === undefined || detectSandbox() !== 'none') return undefined;
  const asUser = process.getuid?.() === 0 ? [] : ['--user', '--map-root-user'];
  const ways = [asUser, ['--user', '--map-root-user']];
  const way = ways.find((flags) => {
    const probe = ['sh', '-c', 'mount -t tmpfs none /run'];
    return spawnSync(unshare, [...flags, ...unshareFlags, ...probe]).status === 0;
  });
  if (way === undefined) return undefined;
  const again = [process.execPath, ...process.execArgv, ...process.argv.slice(1)];
  // Use private mounts for /run, which holds the names of network namespaces, and for /dev/shm,
  // where libfaketime leaves files.
  const script = 'mount -t tmpfs none /run && mount -t tmpfs none /dev/shm && exec "$@"';
  const inside = [unshare, ...way, ...unshareFlags, 'sh', '-c', script, 'sh', ...again];
  // If this process dies, the sandbox's first process is killed, and the kernel then kills all
  // others in it.
  const [program = '', ...args] = tieToParentProcess(inside);
  const child = spawn(program, args, {
    stdio: 'inherit',
    env: { ...process.env, [sandboxVariable]: way.length === 0 ? 'root' : 'user' },
    // Ctrl-C must reach only this process, which forwards the signal to the sandbox.
    detached: true,
  });
  const pass = (signal: NodeJS.Signals): void => {
    // Signal the whole process group, because `unshare` only waits for its child and forwards
    // nothing.
    if (child.pid !== undefined) process.kill(-child.pid, signal);
  };
  for (const signal of forwardedSignals) process.on(signal, pass);
  const [code] = (await once(child, 'exit')) as [number | null];
  return code ?? 1;
}
