/**
 * Creates a pair of connected Unix sockets within this process.
 *
 * In-memory streams would be cheaper, but Node's HTTP/2 crashes the process under load when it runs
 * over them (JSStream): "Check failed: byte_length <= kMaxByteLength" in
 * Http2Session::OnStreamRead, seen with Node 20.20.2 and 32 batches of 128 puts in flight.
 */
import { closeSync, mkdtempSync, openSync, rmSync } from 'node:fs';
import { connect, createServer, type Socket } from 'node:net';
import { join, resolve } from 'node:path';
import { messageOf } from '../../../../runtime/errors.js';

/**
 * The longest Unix socket path that all systems accept. Node.js silently truncates longer paths.
 */
const pathBytesMax = 103;

/**
 * Returns the client end of a new socket pair, and later passes the server end to `onAccepted`. The
 * socket file exists only until then, in a private directory created under the first usable entry
 * of `parents`. Throws if none is usable.
 */
export function createSocketPair(
  parents: readonly string[],
  onAccepted: (socket: Socket) => void,
): Socket {
  const problems: string[] = [];
  for (const parent of parents) {
    try {
      return createSocketPairIn(parent, onAccepted);
    } catch (error) {
      problems.push(`${parent} (${messageOf(error)})`);
    }
  }
  throw new Error(
    `cannot create a Unix socket in ${problems.join(' or ')}: set TMPDIR to a writable directory`,
  );
}

function createSocketPairIn(parent: string, onAccepted: (socket: Socket) => void): Socket {
  const directory = mkdtempSync(join(resolve(parent), 'quorate-'));
  let descriptor: number | undefined;
  // Clean up as soon as the connection is accepted. The server's 'close' event fires only when the
  // connection ends, so a killed process would leave the directory behind.
  const stopListening = (): void => {
    server.close();
    if (descriptor !== undefined) closeSync(descriptor);
    descriptor = undefined;
    rmSync(directory, { recursive: true, force: true });
  };
  const server = createServer((accepted) => {
    stopListening();
    onAccepted(accepted);
  });
  server.on('error', () => {
    // Nothing to do here: a listen failure is thrown below, and an accept failure closes the client
    // end.
  });
  try {
    let path = join(directory, 's');
    if (Buffer.byteLength(path) > pathBytesMax) {
      // On Linux, /proc/self/fd gives every open directory a short path.
      descriptor = openSync(directory, 'r');
      path = `/proc/self/fd/${descriptor}/s`;
    }
    // A Unix socket is bound before `listen` returns, so the client can connect immediately.
    if (!server.listen(path).listening) throw new Error(`cannot listen at ${path}`);
    return connect(path).once('close', stopListening);
  } catch (error) {
    stopListening();
    throw error;
  }
}
