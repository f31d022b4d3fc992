/**
 * Makes all accepted sockets read into one shared buffer. By default, Node.js allocates 64 KiB for
 * each read, copies the bytes into a buffer of the right size, and passes them through a stream. For
 * clients with one request in flight, as most Redis clients are, that adds a tenth to a GET's CPU time.
 *
 * The `onread` socket option avoids this, but a server does not accept it, so its internal fields
 * are set on the accepted socket. They are undocumented, so a socket without them is left unchanged.
 */
import { Socket } from 'node:net';
import { Duplex } from 'node:stream';
import { TLSSocket } from 'node:tls';
import { KiB } from '../runtime/bytes.js';

const sharedReadMemory = new ArrayBuffer(64 * KiB);
const buffer = new Uint8Array(sharedReadMemory);

const socketKeys = Object.getOwnPropertySymbols(new Socket());
/** A socket stores the buffer of its `onread` option under this key. */
const bufferKey = socketKeys.find(({ description }) => description === 'kBuffer');
/** A socket stores the callback of its `onread` option under this key. */
const callbackKey = socketKeys.find(({ description }) => description === 'kBufferCb');

interface SocketInternals {
  readonly _handle?: { useUserBuffer?(buffer: Uint8Array): void } | null;
}

/**
 * With these methods, a socket keeps reading while paused until its buffer is full, as sockets
 * without `onread` do. With `onread`, a pause would stop all reading and hide a disconnect, and
 * each resume would read more however full the buffer is.
 */
const streamMethods = Object.fromEntries(
  ['pause', 'resume', 'read'].map((name) => [name, Reflect.get(Duplex.prototype, name) as unknown]),
);

/**
 * Makes a socket that a server has accepted read into the shared buffer.
 * Small received chunks come from Node's buffer pool, so copy any that you retain.
 */
export function enableSharedReads(socket: Socket): void {
  const handle = (socket as SocketInternals)._handle;
  const isUntouched = !(socket instanceof TLSSocket) && socket.bytesRead === 0;
  if (!isUntouched || !handle?.useUserBuffer || !bufferKey || !callbackKey) return;
  Object.assign(socket, streamMethods);
  Reflect.set(socket, bufferKey, buffer);
  Reflect.set(socket, callbackKey, onRead);
  handle.useUserBuffer(buffer);
}

/** Delivers a copy of the bytes that were read. Returns false to stop reading. */
function onRead(this: Socket, length: number): boolean {
  const piece = Buffer.allocUnsafe(length);
  piece.set(new Uint8Array(sharedReadMemory, 0, length));
  if (this.readableFlowing !== true || this.readableLength > 0) return this.push(piece);
  this.emit('data', piece);
  return true;
}
