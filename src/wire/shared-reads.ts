/**
 * Makes all accepted sockets read into one shared buffer. By default, Node.js allocates 64 KiB for
 * each read, copies the bytes into a buffer of the right size, and passes them through a stream.
 *
 * The `onread` socket option avoids this, but a server does not accept it, so the connection's
 * handle is moved to a new socket with that option. The handle is undocumented, so a socket without
 * the expected handle is left unchanged.
 */
import type { Socket } from 'node:net';
import { Duplex } from 'node:stream';
import { TLSSocket } from 'node:tls';
import { KiB } from '../bytes.js';
import { DirectWriteSocket } from './direct-writes.js';

const sharedReadMemory = new ArrayBuffer(64 * KiB);
const buffer = new Uint8Array(sharedReadMemory);

/**
 * A socket that keeps reading while paused, until its buffer is full, as sockets without `onread`
 * do. With `onread`, a pause would stop all reading and hide a disconnect, and each resume would
 * read more however full the buffer is.
 */
class BufferingSocket extends DirectWriteSocket {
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

/**
 * Returns a replacement for `accepted` that reads into the shared buffer and makes direct writes.
 * Small received chunks come from Node's buffer pool, so copy any that you retain.
 */
export function withSharedReadBuffer(accepted: Socket): Socket {
  const handle: unknown = Reflect.get(accepted, '_handle');
  const isUntouched = !(accepted instanceof TLSSocket) && accepted.bytesRead === 0;
  if (!isUntouched || !(handle instanceof Object && 'useUserBuffer' in handle)) return accepted;
  Reflect.set(accepted, '_handle', null);
  const callback = (length: number): boolean => {
    const piece = Buffer.allocUnsafe(length);
    piece.set(new Uint8Array(sharedReadMemory, 0, length));
    if (socket.readableFlowing !== true || socket.readableLength > 0) return socket.push(piece);
    socket.emit('data', piece);
    return true;
  };
  const { allowHalfOpen, writableHighWaterMark: highWaterMark } = accepted;
  const options = { handle, allowHalfOpen, highWaterMark, onread: { buffer, callback } };
  const socket = new BufferingSocket(options);
  // The server still counts the accepted socket, and would wait for it on shutdown.
  socket.once('close', () => accepted.destroy());
  // The connection budget tracks only the accepted socket, so closing that one must close the
  // replacement.
  accepted.once('close', () => socket.destroy());
  return socket;
}
