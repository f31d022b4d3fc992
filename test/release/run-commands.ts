/**
 * Runs `quorate` commands sequentially in one process, which is ten times as fast as a process per
 * command. The argument is the CLI's entry file. It reads a JSON array of argument lists from
 * stdin, and prints a JSON array of `Ran`.
 */
import { text } from 'node:stream/consumers';
import { pathToFileURL } from 'node:url';

export interface Ran {
  readonly words: readonly string[];
  readonly code: number;
  readonly out: string;
}

const [, , program = ''] = process.argv;
const commands = JSON.parse(await text(process.stdin)) as readonly (readonly string[])[];
const ran: Ran[] = [];
const write = process.stdout.write.bind(process.stdout);
for (const [n, words] of commands.entries()) {
  let out = '';
  process.stdout.write = (piece: string | Uint8Array): boolean => {
    out += String(piece);
    return true;
  };
  process.argv = [process.execPath, program, ...words];
  process.exitCode = 0;
  // The query string bypasses the module cache, so the CLI runs again.
  await import(`${pathToFileURL(program).href}?${n}`);
  ran.push({ words, code: Number(process.exitCode), out });
}
process.exitCode = 0;
process.stdout.write = write;
process.stdout.write(JSON.stringify(ran));
