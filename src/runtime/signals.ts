/**
 * The signal handling that the server and all commands share.
 *
 * Invariant: a stop signal always ends the process, also as process 1 of a container, to
 * which the kernel delivers only the signals that have a handler. For example, `kv watch` dies from
 * SIGTERM in a shell, and exits with 143 as process 1. A shell reports both as 143.
 *
 * The CLI's bundle has a copy of this module, so the module must keep no state.
 */
import { constants } from 'node:os';

/** These signals ask a process to stop. */
export const stopSignals = ['SIGTERM', 'SIGINT', 'SIGHUP'] as const;

/** Returns the exit code with which a shell reports death by a signal. */
export function signalExitCode(signal: NodeJS.Signals): number {
  return 128 + constants.signals[signal];
}

/** Installs the handlers that every process needs. Each entry point calls this first. */
export function installSignalDefaults(): void {
  disableDebuggerSignal();
  // Other processes keep the default action, which also works while the event loop is blocked.
  if (process.pid !== 1) return;
  for (const signal of stopSignals)
    process.on(signal, () => {
      if (!hasCommandListener(signal)) process.exit(signalExitCode(signal));
    });
}

/** Keeps SIGUSR1 from opening the debugger of Node.js, which has no authentication. */
function disableDebuggerSignal(): void {
  process.on('SIGUSR1', () => undefined);
  const options = [...process.execArgv, process.env['NODE_OPTIONS']].join(' ');
  if (!process.features.inspector || options.includes('--inspect')) return;
  // A signal that arrived while the program was loading has already opened the debugger.
  const inspector = process.getBuiltinModule('node:inspector');
  if (inspector.url() !== undefined) inspector.close();
}

/** Returns true if the signal has a listener besides that of `installSignalDefaults`. */
function hasCommandListener(signal: NodeJS.Signals): boolean {
  return process.listenerCount(signal) > (process.pid === 1 ? 1 : 0);
}

/**
 * Calls `listener` when a stop signal arrives, and returns a function that stops listening. A second
 * SIGTERM or SIGINT ends the process at once. A second SIGHUP does not, because a closing terminal
 * can send that signal twice.
 */
export function onStopSignal(listener: (signal: NodeJS.Signals) => void): () => void {
  for (const signal of stopSignals) process[signal === 'SIGHUP' ? 'on' : 'once'](signal, listener);
  return () => {
    for (const signal of stopSignals) process.off(signal, listener);
  };
}

/** Resolves with the first stop signal that arrives. */
export function waitForStopSignal(): Promise<NodeJS.Signals> {
  return new Promise((resolve) => onStopSignal(resolve));
}

/**
 * Ends the process with a stop signal, after the caller has cleaned up and stopped listening. If the
 * signal has another listener, this returns, and that listener ends the process after its own clean-up.
 */
export function endWithSignal(signal: NodeJS.Signals): void {
  process.kill(process.pid, signal);
  if (!hasCommandListener(signal)) process.exit(signalExitCode(signal));
}
