/** Long-running commands such as `backup run` print only log lines. This module keeps a failed write from ending them. */
import { createLogOutput, LogWriter } from '../runtime/log-writer.js';

/**
 * Makes standard output and standard error drop the lines that they cannot write, so that a full disk
 * or a closed pipe does not end the command.
 */
export function treatOutputAsLog(): void {
  for (const stream of [process.stdout, process.stderr]) {
    const writer = new LogWriter(createLogOutput(stream.fd), ({ lines, reason }) => {
      console.error(`warning: ${lines} lines of output were dropped (${reason})`);
    });
    stream.write = (text: string | Uint8Array, ...rest: unknown[]): boolean => {
      if (text.length > 0) writer.write(Buffer.from(text).toString());
      const onWritten = rest.at(-1);
      if (typeof onWritten === 'function') process.nextTick(onWritten, null);
      return true;
    };
  }
}
