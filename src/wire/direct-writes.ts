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

/** Only accepted connections can use this class, because `connect` restores the usual `write`. */
export class DirectWriteSocket extends Socket {
  private directBytes = 0;

  static {
    // The stream does not count direct writes. TypeScript cannot override this property with a getter.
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
    if (onWritten !== undefined) process.nextTick(onWritten);
    return true;
  }

  /** Only a write through the stream restarts the idle timeout, or signals backpressure. */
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
    // The stream repeats the write. It waits if the send buffer is full, and reports any other error.
    return 0;
  }
}
