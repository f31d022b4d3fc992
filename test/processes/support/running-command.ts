/** Runs a `quorate` command that goes on until it is stopped, such as `backup run`. */
import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { quorate } from './quorate-command.js';

const pollIntervalMs = 100;
const waitMsMax = 120_000;

export class RunningCommand {
  /** The command's standard output and standard error so far. */
  output = '';
  readonly pid: number;
  private readonly name: string;
  private readonly child: ChildProcess;
  private readonly closed: Promise<unknown>;
  private hasEnded = false;

  /** `variables` are added to the command's environment. */
  constructor(
    args: readonly string[],
    endpoints: readonly string[],
    variables: NodeJS.ProcessEnv = {},
  ) {
    this.name = `quorate ${args.join(' ')}`;
    const env = {
      ...process.env,
      ...variables,
      QUORATE_ENDPOINTS: endpoints.join(),
      NO_COLOR: '1',
    };
    const child = spawn(process.execPath, [...process.execArgv, quorate, ...args], { env });
    for (const stream of [child.stdout, child.stderr])
      stream.setEncoding('utf8').on('data', (piece: string) => (this.output += piece));
    this.child = child;
    this.pid = child.pid ?? NaN;
    this.closed = once(child, 'close').then(() => (this.hasEnded = true));
  }

  /** Polls a condition. Rejects with the command's output if the command ends first, or at the timeout. */
  async waitFor(
    what: string,
    isDone: () => boolean | Promise<boolean>,
    timeoutMs = waitMsMax,
  ): Promise<void> {
    const deadlineMs = performance.now() + timeoutMs;
    while (!(await isDone())) {
      if (this.hasEnded || performance.now() > deadlineMs)
        throw new Error(`gave up waiting until ${what}; ${this.name} printed:\n${this.output}`);
      await sleep(pollIntervalMs);
    }
  }

  waitForOutput(pattern: RegExp, timeoutMs = waitMsMax): Promise<void> {
    return this.waitFor(
      `the output matches ${pattern.source}`,
      () => pattern.test(this.output),
      timeoutMs,
    );
  }

  /** Waits until the command ends by itself, and returns its exit code. */
  async waitForExit(timeoutMs = waitMsMax): Promise<number | null> {
    await this.waitFor('the command exits', () => this.hasEnded, timeoutMs);
    return this.child.exitCode;
  }

  /** Sends a signal, and returns the exit code, which is null if the signal has killed the command. */
  async stop(signal: NodeJS.Signals = 'SIGTERM'): Promise<number | null> {
    this.child.kill(signal);
    await this.closed;
    return this.child.exitCode;
  }
}
