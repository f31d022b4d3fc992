/**
 * A connection of this process with itself, over the kernel.
 *
 * Two streams in memory would do the same with less work, but Node's HTTP/2 over them (its JSStream)
 * ends the whole process under load: "Check failed: byte_length <= kMaxByteLength" in
 * Http2Session::OnStreamRead, seen with Node 20.20.2 and 32 batches of 128 puts in flight.
 */
import { closeSync, mkdtempSync, openSync, rmSync } from 'node:fs';
import { connect, createServer, type Socket } from 'node:net';
import { join, resolve } from 'node:path';
import { messageOf } from '../../errors.js';

/** The longest path of a Unix socket that all systems take. Node.js cuts a longer one short without an error. */
const pathBytesMax = 103;

/**
 * Returns one end, about to be connected; the other is handed to `onInside` a little later. The
 * socket lies for that moment in a directory that only this user can enter, and is gone afterwards.
 * That directory is made in the first of `parents` that allows it. Throws if none does.
 */
export function socketPair(parents: readonly string[], onInside: (socket: Socket) => void): Socket {
  const problems: string[] = [];
  for (const parent of parents) {
    try {
      return socketPairIn(parent, onInside);
    } catch (error) {
      problems.push(`${parent} (${messageOf(error)})`);
    }
  }
  throw new Error(
    `cannot create a Unix socket in ${problems.join(' or ')}: set TMPDIR to a writable directory`,
  );
}

function socketPairIn(parent: string, onInside: (socket: Socket) => void): Socket {
  const directory = mkdtempSync(join(resolve(parent), 'quorate-'));
  let descriptor: number | undefined;
  // The server's event 'close' comes only when its connection ends, so a killed process would leave the directory behind.
  const stopListening = (): void => {
    server.close();
    if (descriptor !== undefined) closeSync(descriptor);
    descriptor = undefined;
    rmSync(directory, { recursive: true, force: true });
  };
  const server = createServer((inside) => {
    stopListening();
    onInside(inside);
  });
  server.on('error', () => {
    // A failure to listen is thrown below, and a failure to accept closes the other end.
  });
  try {
    let path = join(directory, 's');
    if (Buffer.byteLength(path) > pathBytesMax) {
      // Linux has a short name for every open directory.
      descriptor = openSync(directory, 'r');
      path = `/proc/self/fd/${descriptor}/s`;
    }
    // Bound before `listen` returns: the connection waits in the kernel until it is accepted.
    if (!server.listen(path).listening) throw new Error(`cannot listen at ${path}`);
    return connect(path).once('close', stopListening);
  } catch (error) {
    stopListening();
    throw error;
  }
}
