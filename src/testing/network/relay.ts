/** Forwards one TCP connection of a fault proxy. */
import { connect, type Socket } from 'node:net';
import type { Duplex } from 'node:stream';
import { parsePort } from '../ports.js';

/** The streams through which the two directions of a connection pass, and which may delay them. */
interface Directions {
  readonly requests: Duplex;
  readonly replies: Duplex;
}

export function relayConnection(
  incoming: Socket,
  target: string,
  { requests, replies }: Directions,
): void {
  const outgoing = connect(parsePort(target), target.slice(0, target.lastIndexOf(':')));
  const destroyAll = (): void => {
    for (const stream of [incoming, outgoing, requests, replies]) stream.destroy();
  };
  // A socket error reaches the other side as a closed connection.
  for (const socket of [incoming, outgoing])
    socket.setNoDelay(true).on('error', destroyAll).on('close', destroyAll);
  incoming.pipe(requests).pipe(outgoing);
  outgoing.pipe(replies).pipe(incoming);
}
