/**
 * Lets accepted sockets read into one buffer. Otherwise Node.js allocates 64 KiB for each read, moves the bytes into memory
 * of their size, and passes them through a stream.
 *
 * The option for this is `onread`. A server does not take it, so the connection's handle moves into a socket that has it.
 * Node.js does not document the handle: a socket without the expected one stays as it is.
 */
import { Socket } from 'node:net';
import { Duplex } from 'node:stream';
import { TLSSocket } from 'node:tls';
import { KiB } from '../bytes.js';

const memory = new ArrayBuffer(64 * KiB);
const buffer = new Uint8Array(memory);

/**
 * Reads until its buffer is full, like a socket without `onread`. With that option a pause would stop all reading, which hides
 * the end of the connection, and each resume would read more, however much waits.
 */
class BufferingSocket extends Socket {
  override pause(): this {
    Duplex.prototype.pause.call(this);
    return this;
  }

  override resume(): this {
    Duplex.prototype.resume.call(this);
    return this;
  }

  override read(size?: number): unknown {
    return Duplex.prototype.read.call(this, size);
  }
}

/** Returns the socket to use instead of `accepted`. Its small pieces come from the pool of Node.js: copy what is kept. */
export function withSharedReads(accepted: Socket): Socket {
  const handle: unknown = Reflect.get(accepted, '_handle');
  const isUntouched = !(accepted instanceof TLSSocket) && accepted.bytesRead === 0;
  if (!isUntouched || !(handle instanceof Object && 'useUserBuffer' in handle)) return accepted;
  Reflect.set(accepted, '_handle', null);
  const callback = (length: number): boolean => {
    const piece = Buffer.allocUnsafe(length);
    piece.set(new Uint8Array(memory, 0, length));
    if (socket.readableFlowing !== true || socket.readableLength > 0) return socket.push(piece);
    socket.emit('data', piece);
    return true;
  };
  const { allowHalfOpen, writableHighWaterMark: highWaterMark } = accepted;
  const options = { handle, allowHalfOpen, highWaterMark, onread: { buffer, callback } };
  const socket = new BufferingSocket(options);
  // The server counts the accepted socket, and waits for it when it closes.
  socket.once('close', () => accepted.destroy());
  // The connection budget knows only the accepted socket.
  accepted.once('close', () => socket.destroy());
  return socket;
}
