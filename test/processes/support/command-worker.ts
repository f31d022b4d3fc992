/** A child process of `reused-command.ts`, which runs one `quorate` command for each message. */
import { runCommand } from '../../../src/cli/run-command.js';
import { installConsoleEscaping } from '../../../src/cli/terminal.js';

export interface Ended {
  readonly code: number | null;
  readonly out: string;
  readonly err: string;
}

export interface CommandRequest {
  readonly args: readonly string[];
  readonly env: NodeJS.ProcessEnv;
}

function capture(stream: NodeJS.WriteStream): Buffer[] {
  const pieces: Buffer[] = [];
  stream.write = (piece: string | Uint8Array, ...rest: unknown[]): boolean => {
    pieces.push(Buffer.from(piece));
    const done = rest.at(-1);
    if (typeof done === 'function') process.nextTick(done);
    return true;
  };
  return pieces;
}

async function run({ args, env }: CommandRequest): Promise<Ended> {
  const [out, err] = [capture(process.stdout), capture(process.stderr)];
  process.argv.splice(2, Infinity, ...args);
  process.env = env;
  process.exitCode = 0;
  await runCommand();
  return {
    code: process.exitCode,
    out: String(Buffer.concat(out)),
    err: String(Buffer.concat(err)),
  };
}

installConsoleEscaping();
process.on(
  'message',
  (request: CommandRequest) => void run(request).then((ended) => process.send?.(ended)),
);
process.on('disconnect', () => process.exit());
