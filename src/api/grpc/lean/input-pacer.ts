/**
 * Bounds the new calls that the lean listener parses in one event-loop tick. Even refusing a
 * call takes time, and 100 connections may each send 1,024 at once. Beyond the limit, a socket keeps its
 * input until a later tick, and the waiting sockets take turns.
 */
import type { Duplex } from 'node:stream';
import { KiB } from '../../../runtime/bytes.js';
import type { Clock } from '../../../runtime/clock.js';

export const callsPerTickMax = 1024;
/** A chunk up to this size is never deferred. It holds few calls, and one may be a lease renewal. */
const smallChunkBytesMax = KiB / 2;

export class InputPacer {
  private calls = 0;
  private readonly waiting = new Set<Duplex>();
  private readonly clock: Pick<Clock, 'atEndOfTick'>;

  constructor(clock: InputPacer['clock']) {
    this.clock = clock;
  }

  countCall(): void {
    if (++this.calls !== callsPerTickMax) return;
    this.clock.atEndOfTick(() => {
      this.calls = 0;
      // A resumed socket stays in the queue, so that it keeps its position if it is deferred again.
      for (const socket of this.waiting) {
        if (socket.destroyed) this.waiting.delete(socket);
        else socket.resume();
      }
    });
  }

  /** Returns true if the chunk was given back to the socket, which emits it again later. */
  defer(socket: Duplex, chunk: Buffer): boolean {
    if (this.calls < callsPerTickMax || chunk.length <= smallChunkBytesMax) {
      if (this.waiting.size > 0) this.waiting.delete(socket);
      return false;
    }
    socket.pause();
    socket.unshift(chunk);
    this.waiting.add(socket);
    return true;
  }
}
