/**
 * Implements `quorate kv shell`, which runs `kv` commands from an interactive prompt or from a
 * script on standard input.
 */
import { createInterface } from 'node:readline/promises';
import { CommanderError, type Command } from 'commander';
import { decodeUtf8 } from './json-input.js';
import { readLines } from './read-input.js';
import { reportError } from '../output.js';
import type { ClientFlags } from '../options.js';
import { paint } from '../terminal.js';

/**
 * Splits a line into arguments. Single and double quotes preserve spaces, and a backslash escapes
 * the next character.
 */
export function splitArgs(line: string): string[] {
  const args: string[] = [];
  const pattern = /"((?:[^"\\]|\\.)*)"|'([^']*)'|((?:[^\s"'\\]|\\.)+)/g;
  let joined = '';
  let end = -1;
  for (const match of line.matchAll(pattern)) {
    const text = match[2] ?? (match[1] ?? match[3] ?? '').replace(/\\(.)/g, '$1');
    if (match.index === end) joined += text;
    else {
      if (end >= 0) args.push(joined);
      joined = text;
    }
    end = match.index + match[0].length;
  }
  if (end >= 0) args.push(joined);
  return args;
}

/**
 * Executes lines until `exit` or the end of input. `createCommand` builds a fresh command tree for
 * each line.
 */
export async function runShell(flags: ClientFlags, createCommand: () => Command): Promise<void> {
  for await (const line of process.stdin.isTTY ? readPromptLines(flags) : readScriptLines()) {
    const args = splitArgs(line);
    if (args[0] === 'exit' || args[0] === 'quit') break;
    if (args.length > 0) await runLine(args, flags, createCommand());
  }
}

async function* readPromptLines({ endpoints }: ClientFlags): AsyncGenerator<string> {
  const prompt = createInterface({ input: process.stdin, output: process.stdout });
  console.log(`connected to ${endpoints}; 'help' lists the commands, 'exit' leaves`);
  prompt.setPrompt(paint.cyan('quorate> '));
  prompt.prompt();
  try {
    for await (const line of prompt) {
      yield line;
      prompt.prompt();
    }
  } finally {
    prompt.close();
  }
}

async function* readScriptLines(): AsyncGenerator<string> {
  let number = 0;
  for await (const line of readLines(process.stdin)) yield decodeUtf8(line, `line ${++number}`);
}

async function runLine(
  args: readonly string[],
  flags: ClientFlags,
  command: Command,
): Promise<void> {
  disableExit(command);
  const inherited = args[0] === 'help' ? [] : formatClientFlags(flags);
  const [name, ...rest] = args;
  try {
    await command.parseAsync([String(name), ...inherited, ...rest], { from: 'user' });
  } catch (error) {
    // Commander has already printed its own usage error or help text.
    if (!(error instanceof CommanderError)) reportError(error, flags.output);
  }
}

/** Returns the arguments that pass the shell's connection flags on to one of its commands. */
function formatClientFlags(flags: ClientFlags): string[] {
  const values = {
    '--endpoints': flags.endpoints,
    '--timeout': flags.timeout,
    '--output': flags.output,
    '--tls': flags.tls,
    '--tls-name': flags.tlsName,
    '--auth-token': flags.authToken,
  };
  return Object.entries(values).flatMap(([flag, value]) =>
    value === undefined ? [] : [flag, value],
  );
}

/**
 * Makes commander throw instead of exiting, so that an invalid command does not terminate the
 * shell.
 */
function disableExit(command: Command): void {
  command.exitOverride();
  for (const sub of command.commands) disableExit(sub);
}
