/**
 * Kills child processes, such as the nodes of a local cluster, when this process dies, even by
 * SIGKILL. A separate shell reads a pipe from this process, and acts when the pipe closes. The
 * children cannot watch for that themselves, because one may be paused or run any program.
 */
import { spawn, type ChildProcess } from 'node:child_process';
import type { Socket } from 'node:net';

/** Each input line lists all current process ids. The first argument is a directory to remove. */
const watchdogScript = `
while read -r line; do pids=$line; done
[ -z "$pids" ] || kill -9 $pids
[ -z "$1" ] || { sleep 1; rm -rf -- "$1"; }`;

export class Watchdog {
  private readonly shell: ChildProcess;

  /** The watchdog also removes `temporaryDirectory`, if one is given, after it has killed the processes. */
  constructor(temporaryDirectory = '') {
    // In a process group of its own, the shell survives a Ctrl-C that terminates this process.
    this.shell = spawn('/bin/sh', ['-c', watchdogScript, 'quorate-watchdog', temporaryDirectory], {
      stdio: ['pipe', 'ignore', 'ignore'],
      detached: true,
    });
    const warn = (error: Error): void => {
      process.emitWarning(`Quorate's child processes may outlive this process: ${error.message}`);
    };
    this.shell.on('error', warn).unref();
    (this.shell.stdin as Socket).on('error', warn).unref();
  }

  /** Replaces the list of processes to kill. A negative id names a process group. */
  watch(pids: readonly number[]): void {
    this.shell.stdin?.write(`${pids.join(' ')}\n`);
  }

  /** Ends the watchdog without letting it kill or remove anything. */
  cancel(): void {
    this.shell.kill('SIGKILL');
  }
}
