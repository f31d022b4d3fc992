/**
 * A plaintext socket that passes a small write straight to its file descriptor. For each write, a
 * Node.js stream creates a native request object and schedules a callback, which together cost a
 * third as much as the system call.
 *
 * Invariant: bytes leave in the order in which they were written. So a write is direct only while
 * the stream holds no data, and whatever the kernel does not accept is queued in the stream.
 */
import { writeSync } from 'node:fs';
import { Socket } from 'node:net';

type OnWritten = (error?: Error | null) => void;

/**
 * Returns a socket's file descriptor, which Node.js exposes only on its undocumented handle. The
 * result is -1 on Windows and for a closed socket.
 */
export function findDescriptor(socket: Socket): number {
  const handle = (socket as { readonly _handle?: { readonly fd?: unknown } | null })._handle;
  const descriptor = handle?.fd;
  return typeof descriptor === 'number' && descriptor >= 0 ? descriptor : -1;
}

/**
 * Use this class only for sockets that a server has accepted. `Socket.connect` replaces `write` with
 * Node's own, which turns direct writes off.
 */
export class DirectWriteSocket extends Socket {
  private directBytes = 0;

  static {
    // Add the direct writes to `bytesWritten`. This needs `defineProperty`, because TypeScript
    // forbids overriding a declared property with a getter.
    Object.defineProperty(this.prototype, 'bytesWritten', {
      get(this: DirectWriteSocket): number {
        return Reflect.get(Socket.prototype, 'bytesWritten', this) + this.directBytes;
      },
    });
  }

  override write(
    chunk: Uint8Array | string,
    encodingOrCallback?: BufferEncoding | OnWritten,
    callback?: OnWritten,
  ): boolean {
    if (typeof encodingOrCallback === 'string')
      return super.write(chunk, encodingOrCallback, callback);
    const onWritten = encodingOrCallback ?? callback;
    if (typeof chunk === 'string' || !this.canWriteDirectly(chunk.length))
      return super.write(chunk, onWritten);
    const written = tryToWrite(findDescriptor(this), chunk);
    this.directBytes += written;
    if (written < chunk.length) return super.write(chunk.subarray(written), onWritten);
    if (typeof onWritten === 'function') process.nextTick(onWritten, null);
    return true;
  }

  /**
   * A direct write cannot restart the idle timer or cause a 'drain' event. So the stream is also
   * used if a timeout is set, or if the chunk reaches the high-water mark.
   */
  private canWriteDirectly(length: number): boolean {
    const holdsData = this.writableLength > 0 || this.writableCorked > 0;
    return this.writable && !holdsData && !this.timeout && length < this.writableHighWaterMark;
  }
}

/** Returns the number of bytes that the kernel has accepted. */
function tryToWrite(descriptor: number, chunk: Uint8Array): number {
  if (descriptor < 0) return 0;
  try {
    return writeSync(descriptor, chunk);
  } catch {
    // Nothing was sent. The caller passes the chunk to the stream, which waits if the send buffer
    // is full and reports any other error.
    return 0;
  }
}
