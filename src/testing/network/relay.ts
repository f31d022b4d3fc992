/** Forwards one TCP connection of a fault proxy. */
import { connect, type Socket } from 'node:net';
import type { Duplex, Readable } from 'node:stream';
import { parsePort } from '../ports.js';
import { DelayLine } from './delay-line.js';

/** The streams through which each direction of a connection passes in turn, and which may delay it. */
interface Directions {
  readonly requests: readonly Duplex[];
  readonly replies: readonly Duplex[];
}

export function relayConnection(
  incoming: Socket,
  target: string,
  { requests, replies }: Directions,
): void {
  const outgoing = connect(parsePort(target), target.slice(0, target.lastIndexOf(':')));
  const destroyAll = (): void => {
    for (const stream of [incoming, outgoing, ...requests, ...replies]) stream.destroy();
  };
  const forward = (from: Socket, stages: readonly Duplex[], to: Socket): void => {
    // A socket error reaches the other side as a closed connection.
    from.setNoDelay(true).on('error', () => from.destroy());
    from.on('close', () => {
      const isDelayed = stages.some((stage) => stage instanceof DelayLine && stage.isDelaying);
      // After an orderly close, the last bytes may still be in transit on a delayed link.
      if (isDelayed && from.readableEnded && !to.destroyed) to.unpipe().resume();
      else destroyAll();
    });
    stages.reduce<Readable>((source, stage) => source.pipe(stage), from).pipe(to);
  };
  forward(incoming, requests, outgoing);
  forward(outgoing, replies, incoming);
}
