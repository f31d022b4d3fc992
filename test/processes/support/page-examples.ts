/**
 * Runs the examples of a page of the manual as a reader would, against a cluster on free ports.
 *
 * A `console` block is a terminal session: lines that start with "$ " are commands, and the lines
 * after each are its output. A line "..." stands for any number of lines.
 */
import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { projectRoot } from '../../../scripts/project-root.js';
import { freePortBlock } from '../../../src/testing/ports.js';
import { quorate } from './quorate-command.js';

export interface CodeBlock {
  readonly language: string;
  readonly text: string;
}

export interface PageCommand {
  readonly command: string;
  readonly output: string;
}

/** The pages use the ports of `quorate dev` and of a fourth node, which lie at these offsets from 7400. */
const pagePort = 7400;
const portOffsets = [0, 10, 20, 30].flatMap((node) => [-21, 0, 1, 2, 3].map((at) => node + at));

/** The parts of the output that differ between runs. */
const varyingParts: readonly RegExp[] = [
  /(?<=^\d )\d+(?= 127\.0\.0\.1)/, // A process id.
  /(?<=leader node |^\d \d+-\d+ node )\d/,
  /(?<=^node )\d(?= has stopped)/,
  /(?<= 3 of 3 )\d+/, // The lag of a follower.
  /(?<=--from |hash |map version |_version": |_time_ms": )\S+/g,
  /^\d+(?= increments)/,
];

const splitLines = (text: string): string[] =>
  text
    .split('\n')
    .map((line) => line.trim().replace(/\s+/g, ' '))
    .filter((line) => line !== '')
    .map((line) => varyingParts.reduce((masked, part) => masked.replace(part, '*'), line));

/** Returns whether a command's output is what the page promises, apart from the varying parts. */
export function matchesPromise(output: string, promised: string): boolean {
  const pattern = splitLines(promised).map((line) =>
    line === '...' ? '(.*\n)*' : `${line.replace(/[^\w ]/g, '\\$&')}\n`,
  );
  return new RegExp(`^${pattern.join('')}$`).test([...splitLines(output), ''].join('\n'));
}

export function parseBlocks(text: string): readonly CodeBlock[] {
  const blocks = text.matchAll(/^```(\w*)\n(.*?)^```/gms);
  return Array.from(blocks, ([, language = '', code = '']) => ({ language, text: code }));
}

/** Splits a `console` block. A command continues while one of its single quotes is open. */
export function splitSession(text: string): readonly PageCommand[] {
  const commands = text.matchAll(/^\$ ((?:[^'\n]|'[^']*')*)\n((?:(?!\$ ).*\n)*)/gm);
  return Array.from(commands, ([, command = '', output = '']) => ({ command, output }));
}

/** A command in a terminal of its own. Its standard output and standard error are combined. */
export class Terminal {
  /** Resolves with the exit code, or with the signal that ended the command. */
  readonly closed: Promise<unknown>;
  private readonly command: string;
  private readonly child: ChildProcess;
  private unread = '';
  private isClosed = false;

  constructor(command: string, directory: string, env: NodeJS.ProcessEnv) {
    this.command = command;
    // `exec` makes the command itself receive signals. Without a terminal, redis-cli needs --no-raw.
    const script = command
      .replace(/^npx quorate/, 'exec "$NODE" "$QUORATE"')
      .replace(/^node/, 'exec "$NODE"')
      .replace(/^redis-cli/, 'redis-cli --no-raw');
    this.child = spawn('sh', ['-c', `exec 2>&1; ${script}`], {
      cwd: directory,
      env: { ...env, NODE: process.execPath, QUORATE: quorate },
    });
    this.child.stdout?.setEncoding('utf8').on('data', (piece: string) => (this.unread += piece));
    this.closed = once(this.child, 'close').then(([code, signal]: unknown[]) => {
      this.isClosed = true;
      return code ?? signal;
    });
  }

  /** Waits until the output since the last call satisfies `isComplete`, and returns that output. */
  async read(isComplete: (output: string) => boolean): Promise<string> {
    const { stdout } = this.child;
    const signal = AbortSignal.timeout(60_000);
    while (!isComplete(this.unread)) {
      if (this.isClosed || signal.aborted || stdout === null)
        throw new Error(`\`${this.command}\` printed something else:\n${this.unread}`);
      await Promise.race([once(stdout, 'data'), once(signal, 'abort'), this.closed]);
    }
    const output = this.unread;
    this.unread = '';
    return output;
  }

  /** Waits for the command to end, and returns its output. Rejects if that is not as promised. */
  async expectEnd(promised: string): Promise<string> {
    const code = await this.closed;
    if (code !== 0 && code !== 'SIGINT')
      throw new Error(`\`${this.command}\` exited with ${String(code)}:\n${this.unread}`);
    return this.read((output) => matchesPromise(output, promised));
  }

  pressCtrlC(): void {
    this.child.kill('SIGINT');
  }
}

/** A reader's working directory, in which `quorate` is installed, and the terminals opened there. */
export class Reader {
  readonly directory = mkdtempSync(join(tmpdir(), 'quorate manual '));
  readonly env: NodeJS.ProcessEnv;
  /** The port that takes the place of 7400. */
  private readonly port: number;
  private readonly terminals: Terminal[] = [];

  private constructor(port: number) {
    this.port = port;
    this.env = { ...process.env, NO_COLOR: '1', QUORATE_ENDPOINTS: `127.0.0.1:${port}` };
    mkdirSync(join(this.directory, 'node_modules'));
    symlinkSync(projectRoot, join(this.directory, 'node_modules/quorate'));
  }

  static async create(): Promise<Reader> {
    return new Reader(await freePortBlock(portOffsets));
  }

  /** Replaces the default ports of `quorate dev` in an example with this reader's. */
  replacePorts(text: string): string {
    return text.replace(/(?<=127\.0\.0\.1:|-p )7[34]\d\d\b/g, (port) =>
      String(Number(port) - pagePort + this.port),
    );
  }

  /** Returns the code blocks of a page below docs/, with this reader's ports. */
  readBlocks(page: string): readonly CodeBlock[] {
    const text = this.replacePorts(readFileSync(join(projectRoot, 'docs', page), 'utf8'));
    return parseBlocks(text);
  }

  start(command: string): Terminal {
    const withPort = command.replace(/^npx quorate dev/, `$& --port ${this.port}`);
    const terminal = new Terminal(withPort, this.directory, this.env);
    this.terminals.push(terminal);
    return terminal;
  }

  async close(): Promise<void> {
    for (const terminal of this.terminals) terminal.pressCtrlC();
    await Promise.all(this.terminals.map(({ closed }) => closed));
    rmSync(this.directory, { recursive: true, force: true });
  }
}
