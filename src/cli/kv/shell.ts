/**
 * Implements `quorate kv shell`, which runs `kv` commands from an interactive prompt or from a
 * script on standard input.
 */
import { createInterface } from 'node:readline/promises';
import { CommanderError, type Command } from 'commander';
import { textOf } from './json-input.js';
import { linesOf } from './load-dump.js';
import { reportError } from '../output.js';
import type { ClientFlags } from '../options.js';
import { paint } from '../terminal.js';

/**
 * Splits a line into arguments. Single and double quotes preserve spaces, and a backslash escapes
 * the next character.
 */
export function splitWords(line: string): string[] {
  const words: string[] = [];
  const pattern = /"((?:[^"\\]|\\.)*)"|'([^']*)'|((?:[^\s"'\\]|\\.)+)/g;
  let joined = '';
  let end = -1;
  for (const match of line.matchAll(pattern)) {
    const text = match[2] ?? (match[1] ?? match[3] ?? '').replace(/\\(.)/g, '$1');
    if (match.index === end) joined += text;
    else {
      if (end >= 0) words.push(joined);
      joined = text;
    }
    end = match.index + match[0].length;
  }
  if (end >= 0) words.push(joined);
  return words;
}

/**
 * Executes lines until `exit` or the end of input. `createCommand` builds a fresh command tree for
 * each line.
 */
export async function runShell(flags: ClientFlags, commands: () => Command): Promise<void> {
  for await (const line of process.stdin.isTTY ? promptedLines(flags) : scriptLines()) {
    const words = splitWords(line);
    if (words[0] === 'exit' || words[0] === 'quit') break;
    if (words.length > 0) await runLine(words, flags, commands());
  }
}

async function* promptedLines({ endpoints }: ClientFlags): AsyncGenerator<string> {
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

async function* scriptLines(): AsyncGenerator<string> {
  let number = 0;
  for await (const line of linesOf(process.stdin)) yield textOf(line, `line ${++number}`);
}

async function runLine(
  words: readonly string[],
  flags: ClientFlags,
  command: Command,
): Promise<void> {
  quiet(command);
  const inherited = words[0] === 'help' ? [] : formatClientFlags(flags);
  const [name, ...rest] = words;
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
function quiet(command: Command): void {
  command.exitOverride();
  for (const sub of command.commands) quiet(sub);
}
