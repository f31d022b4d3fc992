/** Runs the command of `quorate lock` and `quorate elect`, and ends it when the lock is lost. */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { constants } from 'node:os';
import type { Lock } from '../../client/index.js';
import { messageOf } from '../../errors.js';

export const forwardedSignals = ['SIGINT', 'SIGTERM', 'SIGHUP', 'SIGQUIT', 'SIGUSR2'] as const;

/** The exit codes with which a shell reports that it could not start a command. */
const [notExecutableCode, notFoundCode] = [126, 127];

/** Returns the exit code with which a shell reports death by a signal. */
export function signalExitCode(signal: NodeJS.Signals): number {
  return 128 + constants.signals[signal];
}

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
  // In a process group of its own, a script can be ended together with its children.
  const child = spawn(program, args, { env, stdio: 'inherit', detached: true });
  const signalGroup = (signal: NodeJS.Signals): void => {
    try {
      if (child.pid !== undefined) process.kill(-child.pid, signal);
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== 'ESRCH')
        console.error(`cannot send ${signal} to the command: ${messageOf(error)}`);
    }
  };
  let killTimer: NodeJS.Timeout | undefined;
  const onLost = (): void => {
    signalGroup('SIGTERM');
    // The signal aborts a tenth of the TTL before the lease can expire.
    killTimer = setTimeout(signalGroup, ttlMs / 10, 'SIGKILL');
  };
  lock.signal.addEventListener('abort', onLost);
  for (const name of forwardedSignals) process.on(name, signalGroup);
  process.on('SIGTSTP', () => {
    console.error('Ctrl-Z is ignored, because the command would continue while its lock expires');
  });
  try {
    const [code, signal] = (await once(child, 'exit')) as [number | null, NodeJS.Signals];
    return code ?? signalExitCode(signal);
  } catch (error) {
    console.error(`cannot run '${program}': ${messageOf(error)}`);
    return (error as NodeJS.ErrnoException).code === 'ENOENT' ? notFoundCode : notExecutableCode;
  } finally {
    if (lock.signal.aborted) signalGroup('SIGKILL');
    clearTimeout(killTimer);
    lock.signal.removeEventListener('abort', onLost);
    for (const name of forwardedSignals) process.off(name, signalGroup);
  }
}
