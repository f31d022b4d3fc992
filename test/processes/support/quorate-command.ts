/**
 * Runs the `quorate` CLI as a user or a script would. The first command of each `QuorateCommand` is a
 * process of its own, and later ones share a process where that makes no difference.
 */
import { expect } from 'chai';
import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import type { Writable } from 'node:stream';
import type { Ended } from './command-worker.js';
import { fitsWorker, runInWorker } from './reused-command.js';

const extension = import.meta.filename.endsWith('.ts') ? 'ts' : 'js';
/** The path of the CLI's entry point. */
export const quorate = join(import.meta.dirname, `../../../src/cli/quorate.${extension}`);

export type { Ended };

/**
 * A string is split at spaces. A command that contains a path needs an argument array, which `argv`
 * builds.
 */
export type CommandLine = string | readonly string[];

/**
 * Splits a template at its literal spaces, but never inside a value: argv`kv dump ${file}`. An
 * array value yields several arguments.
 */
export function argv(
  texts: TemplateStringsArray,
  ...values: readonly (CommandLine | number | undefined)[]
): readonly string[] {
  // No argument can contain a zero byte, so that byte can delimit the values.
  const marked = values.map((value) =>
    [value]
      .flat()
      .map((each) => `\0${Buffer.from(String(each)).toString('hex')}\0`)
      .join(' '),
  );
  return wordsOf(String.raw({ raw: texts }, ...marked)).map((word) =>
    word.replace(/\0(\w*)\0/g, (_, hex: string) => Buffer.from(hex, 'hex').toString()),
  );
}

export class QuorateCommand {
  private readonly env: Readonly<Record<string, string | undefined>>;
  private hasSpawned = false;

  /** `endpoints` replaces the CLI's default endpoints, and `variables` are added to its environment. */
  constructor(endpoints?: readonly string[], variables: NodeJS.ProcessEnv = {}) {
    const named = endpoints === undefined ? {} : { QUORATE_ENDPOINTS: endpoints.join(',') };
    this.env = { ...process.env, ...named, ...variables, NO_COLOR: '1' };
  }

  /**
   * Runs a command. `onOutput` is called once at the start, and then with all standard output so
   * far whenever more arrives.
   */
  run(
    args: readonly string[],
    input = '',
    onOutput?: (out: string, child: ChildProcess) => void,
  ): Promise<Ended> {
    const request = { args, env: this.env };
    if (this.hasSpawned && input === '' && onOutput === undefined && fitsWorker(request))
      return runInWorker(request);
    this.hasSpawned = true;
    return new Promise((resolve, reject) => {
      const child = spawn(process.execPath, [...process.execArgv, quorate, ...args], {
        env: this.env,
      });
      let [out, err] = ['', ''];
      onOutput?.(out, child);
      child.stdout.on('data', (piece: Buffer) => {
        out += piece.toString();
        onOutput?.(out, child);
      });
      child.stderr.on('data', (piece: Buffer) => (err += piece.toString()));
      child.on('error', reject);
      child.on('close', (code) => {
        resolve({ code, out, err });
      });
      child.stdin.end(input);
    });
  }

  /** Runs the command in a pseudo-terminal, to which `onOutput` can write. '\x03' is Ctrl-C. */
  async inTerminal(
    args: readonly string[],
    onOutput: (out: string, terminal: Writable) => void = () => undefined,
  ): Promise<string> {
    const words = [process.execPath, ...process.execArgv, quorate, ...args];
    const line = words.map((word) => `'${word.replaceAll("'", "'\\''")}'`).join(' ');
    const script =
      process.platform === 'darwin' ? ['-q', '/dev/null', ...words] : ['-qec', line, '/dev/null'];
    const child = spawn('script', script, { env: this.env });
    let out = '';
    child.stdout.on('data', (piece: Buffer) => {
      out += piece.toString();
      onOutput(out, child.stdin);
    });
    await once(child, 'close');
    return out;
  }

  /** Runs a command, and asserts its exit code and that its combined output matches `shown`. */
  async expect(line: CommandLine, code: number, shown: RegExp, input?: string): Promise<Ended> {
    const args = wordsOf(line);
    const ended = await this.run(args, input);
    expect(`${ended.out}${ended.err}`, `${args.join(' ')}\n${ended.out}${ended.err}`).to.match(
      shown,
    );
    expect(ended.code, `${args.join(' ')}\n${ended.out}${ended.err}`).to.equal(code);
    return ended;
  }

  async json(line: CommandLine): Promise<unknown> {
    const { out } = await this.run([...wordsOf(line), '-o', 'json']);
    return JSON.parse(out);
  }
}

/** Splits a line at spaces, except within single quotes. */
function wordsOf(line: CommandLine): readonly string[] {
  if (typeof line !== 'string') return line;
  return [...line.matchAll(/'([^']*)'|(\S+)/g)].map((match) => match[1] ?? match[2] ?? '');
}
