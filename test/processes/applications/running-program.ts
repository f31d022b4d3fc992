/** Runs one of `programs/` in its own process group, so that its workers can be stopped with it. */
import { spawn, spawnSync, type ChildProcessWithoutNullStreams } from 'node:child_process';
import { once } from 'node:events';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Invocation } from '../../../scripts/application-programs.js';

/** The error of a failed script is followed by the script's source, which can fill tens of kilobytes. */
const logBytesMax = 100_000;
const pollIntervalMs = 20;

/** Python only looks for these modules, because importing them takes a second. */
const pythonModules = "'celery', 'channels_redis', 'django_redis', 'limits', 'rq'";

/** Commands that succeed if Debian's packages for the programs are installed. */
const probes: readonly (readonly [string, ...string[]])[] = [
  ['redis-server', '--version'],
  ['ruby', '-e', 'gem "sidekiq"'],
  ['php', '--ri', 'redis'],
  [
    '/usr/bin/python3',
    '-c',
    `from importlib.util import find_spec; assert all(map(find_spec, [${pythonModules}]))`,
  ],
];

export const areProgramsInstalled = (): boolean =>
  probes.every(([command, ...args]) => spawnSync(command, args).status === 0);

export class RunningProgram {
  /** The lines of standard output so far. */
  readonly lines: string[] = [];
  /** The end of standard error. */
  log = '';
  private readonly child: ChildProcessWithoutNullStreams;
  /** Kills the process group when its input ends, which also happens if the test process dies. */
  private readonly watchdog: ChildProcessWithoutNullStreams;

  constructor({ command, args, env }: Invocation) {
    this.child = spawn(command, args, { env, detached: true });
    this.watchdog = spawn('bash', ['-c', `read; kill -KILL -- -${this.child.pid}`], {
      detached: true,
    });
    createInterface({ input: this.child.stdout }).on('line', (line) => this.lines.push(line));
    const addToLog = (text: Buffer | Error): void => {
      this.log = `${this.log}${String(text)}`.slice(-logBytesMax);
    };
    this.child.stderr.on('data', addToLog);
    this.child.stdin.on('error', addToLog);
  }

  get hasExited(): boolean {
    return this.child.exitCode !== null || this.child.signalCode !== null;
  }

  writeLine(line: string): void {
    this.child.stdin.write(`${line}\n`);
  }

  /** Waits until the program has printed `line`. Rejects if it ends first, or at the timeout. */
  async waitForLine(line: string, timeoutMs: number): Promise<void> {
    const deadlineMs = performance.now() + timeoutMs;
    while (!this.lines.includes(line)) {
      if (this.hasExited || performance.now() > deadlineMs)
        throw new Error(`the program did not print "${line}"\n${this.describe()}`);
      await sleep(pollIntervalMs);
    }
  }

  /** Resolves with the program's output. Rejects if it fails or does not end in time. */
  async finish(timeoutMs: number): Promise<readonly string[]> {
    const [code] = (await once(this.child, 'close', {
      signal: AbortSignal.timeout(timeoutMs),
    }).catch(() => ['none in time'])) as readonly unknown[];
    this.kill();
    if (code === 0) return this.lines;
    throw new Error(`exit code: ${String(code)}\n${this.describe()}`);
  }

  kill(): void {
    this.watchdog.stdin.end();
  }

  private describe(): string {
    return `${this.lines.join('\n')}\n${this.log}`;
  }
}
