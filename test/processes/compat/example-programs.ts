/** Runs example programs as processes, and waits for their output. */
import {
  spawn,
  type ChildProcessWithoutNullStreams,
  type SpawnOptionsWithoutStdio,
} from 'node:child_process';
import { once } from 'node:events';
import { createInterface } from 'node:readline';
import type { LocalCluster } from '../../../src/testing/local-cluster.js';
import type { Command } from './stock-clients/build.js';

const waitMsMax = 90_000;

export interface Program {
  readonly child: ChildProcessWithoutNullStreams;
  /** Resolves with the exit code and the signal. */
  readonly closed: Promise<unknown[]>;
  /** The lines of the standard output so far. */
  readonly lines: string[];
  errors: string;
}

export class ExamplePrograms {
  private readonly cluster: LocalCluster;
  private readonly options: SpawnOptionsWithoutStdio;
  private readonly programs: Program[] = [];

  constructor(cluster: LocalCluster, options: SpawnOptionsWithoutStdio) {
    this.cluster = cluster;
    this.options = options;
  }

  start([command, ...args]: Command): Program {
    const child = spawn(command, args, this.options);
    const program: Program = { child, closed: once(child, 'close'), lines: [], errors: '' };
    createInterface(child.stdout).on('line', (line) => program.lines.push(line));
    child.stderr.on('data', (piece: Buffer) => (program.errors += piece.toString()));
    child.stdin.on('error', (error) => (program.errors += error.message));
    this.programs.push(program);
    return program;
  }

  /** Waits for a condition. Rejects with the output of all programs at the timeout, or if one has failed. */
  async waitFor(what: string, isMet: () => boolean | Promise<boolean>): Promise<void> {
    try {
      await this.cluster.waitFor(what, waitMsMax, async () => {
        if (this.programs.some(({ child }) => !child.killed && (child.exitCode ?? 0) !== 0))
          throw new Error('a program has failed');
        return isMet();
      });
    } catch (cause) {
      const outputs = this.programs.map(({ child, lines, errors }) =>
        [`$ ${child.spawnargs.slice(-2).join(' ').slice(-60)}`, ...lines.slice(-2), errors].join(
          '\n',
        ),
      );
      throw new Error(`no ${what}\n${outputs.join('')}`, { cause });
    }
  }

  waitForLastLine(line: string, programs: readonly Program[]): Promise<void> {
    return this.waitFor(line, () => programs.every(({ lines }) => lines.at(-1) === line));
  }

  async killAll(): Promise<void> {
    for (const { child } of this.programs) child.kill('SIGKILL');
    await Promise.all(this.programs.splice(0).map(({ closed }) => closed));
  }
}

/** Stops a program as Ctrl-C does, and returns its exit code. */
export async function interrupt({ child, closed }: Program): Promise<unknown> {
  child.kill('SIGINT');
  return (await closed)[0];
}
