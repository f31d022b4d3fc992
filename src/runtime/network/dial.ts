/** Opens plain TCP connections to nodes. `src/auth/dial.ts` has the TLS variant. */
import { connect, type Socket } from 'node:net';
import { lookupNode } from './lookup.js';

export interface DialAddress {
  readonly host: string;
  readonly port: number;
}

/**
 * Returns a socket that is still connecting. The socket is destroyed if the connection fails. It does
 * not keep the process alive while its name is looked up, so the caller needs a timeout that does.
 */
export type Dial = (address: DialAddress) => Socket;

export const dialPlain: Dial = ({ host, port }) =>
  connect({ host, port, noDelay: true, lookup: lookupNode });

/**
 * Adapts a `Dial` to the `createConnection` option of an HTTP/2 session, which passes the address
 * as a URL.
 */
export function dialUrl(dial: Dial, { hostname, port }: URL): Socket {
  return dial({ host: hostname.replace(/^\[|\]$/g, ''), port: Number(port || 80) });
}
