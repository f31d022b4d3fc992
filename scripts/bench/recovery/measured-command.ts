/** Runs a `quorate` command as a process of its own, so that its CPU time and memory can be measured. */
import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { extname, join } from 'node:path';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import { readPeakRssMiB } from '../process-figures.js';

const program = join(
  import.meta.dirname,
  `../../../src/cli/quorate${extname(import.meta.filename)}`,
);
const pollIntervalMs = 20;
/** A wait may take this long, which is enough to copy tens of GiB. */
const waitMsMax = 3_600_000;

export interface PrintedResult {
  /** The result arrived at this time, in Unix milliseconds. */
  readonly arrivedMs: number;
  readonly json: string;
}

export class MeasuredCommand {
  readonly pid: number;
  /** The command's standard output, which has one result in each line. */
  readonly results: PrintedResult[] = [];
  /** The command's standard error so far. */
  messages = '';
  private readonly name: string;
  private readonly child: ChildProcess;
  private readonly closed: Promise<unknown>;

  constructor(args: readonly string[], endpoints: readonly string[]) {
    this.name = `quorate ${args.slice(0, 2).join(' ')}`;
    const words = [...process.execArgv, program, ...args, '-e', endpoints.join(), '-o', 'json'];
    const child = spawn(process.execPath, words, { stdio: ['ignore', 'pipe', 'pipe'] });
    createInterface(child.stdout).on('line', (json) => {
      this.results.push({ arrivedMs: Date.now(), json });
    });
    createInterface(child.stderr).on('line', (line) => {
      this.messages += `${line}\n`;
      if (line.startsWith('warning')) console.error(`${this.name}: ${line}`);
    });
    this.child = child;
    this.pid = child.pid ?? NaN;
    this.closed = once(child, 'close');
  }

  private get isRunning(): boolean {
    return this.child.exitCode === null && this.child.signalCode === null;
  }

  /** Throws with the command's messages if it has ended. */
  requireRunning(): void {
    if (!this.isRunning) throw this.createError('has ended');
  }

  /** Polls a condition, and rejects if the command ends first. */
  async waitFor(isDone: () => boolean): Promise<void> {
    await this.poll(isDone);
    this.requireRunning();
  }

  waitForFirstResult(): Promise<void> {
    return this.waitFor(() => this.results.length > 0);
  }

  /** Waits for a successful exit, and returns the peak memory that was last seen before it. */
  async waitForExit(): Promise<{ readonly peakMib: number }> {
    let peakMib = 0;
    await this.poll(() => {
      // A process that is exiting has no memory figures, which gives NaN.
      peakMib = readPeakRssMiB(this.pid) || peakMib;
      return false;
    });
    await this.closed;
    if (this.child.exitCode !== 0) throw this.createError('has failed');
    return { peakMib };
  }

  async stop(): Promise<void> {
    this.child.kill('SIGKILL');
    await this.closed;
  }

  private async poll(isDone: () => boolean): Promise<void> {
    const deadlineMs = performance.now() + waitMsMax;
    while (this.isRunning && !isDone()) {
      if (performance.now() > deadlineMs) throw this.createError(`took over ${waitMsMax} ms`);
      await sleep(pollIntervalMs);
    }
  }

  private createError(problem: string): Error {
    return new Error(`${this.name} ${problem}; it printed:\n${this.messages}`);
  }
}

/** Starts a command, and kills it when `use` has ended. */
export async function withCommand<Result>(
  args: readonly string[],
  endpoints: readonly string[],
  use: (command: MeasuredCommand) => Promise<Result>,
): Promise<Result> {
  const command = new MeasuredCommand(args, endpoints);
  try {
    return await use(command);
  } finally {
    await command.stop();
  }
}
