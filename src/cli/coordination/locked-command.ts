/**
 * Runs the command of `quorate lock` and `quorate elect` in a process group of its own. The lock is
 * held until that group is empty, and the group is killed if the lock is lost or this process dies.
 */
import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Lock } from '../../client/index.js';
import { messageOf } from '../../runtime/errors.js';
import { Watchdog } from '../../testing/watchdog.js';
import { isGroupRunning, signalGroup } from './process-group.js';
import { signalExitCode, stopSignals } from '../../runtime/signals.js';

export const forwardedSignals = [...stopSignals, 'SIGQUIT', 'SIGUSR2'] as const;

/** A shell exits with this code if a command exists but cannot be started. */
const notExecutableCode = 126;
/** A shell exits with this code if a command does not exist. */
const notFoundCode = 127;
const groupPollMs = 100;
/** The user is told about the command's remaining processes once they have outlived it by this many polls. */
const pollsBeforeNotice = 10;

/** Returns the command's exit code. The caller must check whether the lock was lost. */
export async function runLockedCommand(
  [program = '', ...args]: readonly string[],
  lock: Lock,
  ttlMs: number,
): Promise<number> {
  lock.signal.throwIfAborted();
  const env = {
    ...process.env,
    QUORATE_FENCE: String(lock.fence),
    QUORATE_LOCK_KEY: Buffer.from(lock.guard.key).toString(),
  };
  const watchdog = new Watchdog();
  try {
    const child = spawn(program, args, { env, stdio: 'inherit', detached: true });
    if (child.pid === undefined) {
      const [error] = (await once(child, 'error')) as [NodeJS.ErrnoException];
      console.error(`cannot run '${program}': ${messageOf(error)}`);
      return error.code === 'ENOENT' ? notFoundCode : notExecutableCode;
    }
    watchdog.watch([-child.pid]);
    return await superviseGroup(child, child.pid, lock.signal, ttlMs);
  } finally {
    watchdog.cancel();
  }
}

/** Forwards signals to the child's process group until the group has ended, and returns the child's exit code. */
async function superviseGroup(
  child: ChildProcess,
  group: number,
  lost: AbortSignal,
  ttlMs: number,
): Promise<number> {
  let isKilled = false;
  const send = (signal: NodeJS.Signals): void => {
    signalGroup(group, signal);
    isKilled ||= signal === 'SIGKILL';
  };
  let killTimer: NodeJS.Timeout | undefined;
  const onLost = (): void => {
    send('SIGTERM');
    // The signal aborts a tenth of the TTL before the lease can expire.
    killTimer = setTimeout(send, ttlMs / 10, 'SIGKILL');
  };
  lost.addEventListener('abort', onLost);
  for (const name of forwardedSignals) process.on(name, send);
  process.on('SIGTSTP', () => {
    console.error('Ctrl-Z is ignored, because the command would continue while its lock expires');
  });
  try {
    const [code, signal] = (await once(child, 'exit')) as [number | null, NodeJS.Signals];
    for (let polls = 0; !isKilled && isGroupRunning(group); polls++) {
      if (polls === pollsBeforeNotice)
        console.error(`the command has exited: waiting for the rest of its process group ${group}`);
      await sleep(groupPollMs);
    }
    return code ?? signalExitCode(signal);
  } finally {
    clearTimeout(killTimer);
    lost.removeEventListener('abort', onLost);
    for (const name of forwardedSignals) process.off(name, send);
  }
}
