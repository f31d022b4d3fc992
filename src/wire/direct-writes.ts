/**
 * Makes a plaintext socket pass a small write straight to its file descriptor. For each write, a
 * Node.js stream creates a native request object and schedules a callback, which together cost a
 * third as much as the system call.
 *
 * Invariant: bytes leave in the order in which they were written. So a write is direct only while
 * the stream holds no data, and whatever the kernel does not accept is queued in the stream.
 */
import { writeSync } from 'node:fs';
import { Socket } from 'node:net';
import { TLSSocket } from 'node:tls';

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

interface DirectWriteSocket extends Socket {
  directBytes: number;
  /** Cached, because reading it is a native call. It is valid while the socket is writable. */
  readonly descriptor: number;
}

/**
 * Use this only once a socket is connected, because `Socket.connect` replaces `write` with Node's
 * own. A TLS socket and a socket without a descriptor are left unchanged.
 */
export function enableDirectWrites(socket: Socket): void {
  const descriptor = findDescriptor(socket);
  if (socket instanceof TLSSocket || descriptor < 0) return;
  // Add own properties instead of changing the prototype. That would give each socket its own
  // hidden class in V8, and make a small request take 40 % more CPU time.
  Object.assign(socket, { directBytes: 0, descriptor, write });
  Object.defineProperty(socket, 'bytesWritten', { get: countBytesWritten });
}

function countBytesWritten(this: DirectWriteSocket): number {
  return Reflect.get(Socket.prototype, 'bytesWritten', this) + this.directBytes;
}

function write(
  this: DirectWriteSocket,
  chunk: Uint8Array | string,
  encodingOrCallback?: BufferEncoding | OnWritten,
  callback?: OnWritten,
): boolean {
  if (typeof encodingOrCallback === 'string')
    return Socket.prototype.write.call(this, chunk, encodingOrCallback, callback);
  const onWritten = encodingOrCallback ?? callback;
  if (typeof chunk === 'string' || !canWriteDirectly(this, chunk.length))
    return writeToStream(this, chunk, onWritten);
  const written = tryToWrite(this.descriptor, chunk);
  this.directBytes += written;
  if (written < chunk.length) return writeToStream(this, chunk.subarray(written), onWritten);
  if (typeof onWritten === 'function') process.nextTick(onWritten, null);
  return true;
}

function writeToStream(socket: Socket, chunk: Uint8Array | string, onWritten?: OnWritten): boolean {
  return Socket.prototype.write.call(socket, chunk, undefined, onWritten);
}

/**
 * A direct write cannot restart the idle timer or cause a 'drain' event. So the stream is also
 * used if a timeout is set, or if the chunk reaches the high-water mark.
 */
function canWriteDirectly(socket: Socket, length: number): boolean {
  const holdsData = socket.writableLength > 0 || socket.writableCorked > 0;
  return socket.writable && !holdsData && !socket.timeout && length < socket.writableHighWaterMark;
}

/** Returns the number of bytes that the kernel has accepted. */
function tryToWrite(descriptor: number, chunk: Uint8Array): number {
  try {
    return writeSync(descriptor, chunk);
  } catch {
    // Nothing was sent. The caller passes the chunk to the stream, which waits if the send buffer
    // is full and reports any other error.
    return 0;
  }
}
