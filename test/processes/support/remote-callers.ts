/**
 * A node that loads this module with `--import` sees every connection come from another machine, although
 * it listens only on loopback. That includes the connections of other nodes.
 */
import { Socket, type AddressInfo } from 'node:net';

/** The getter `remoteAddress` cannot be replaced, so this module replaces the method behind it. */
const method = '_getpeername';
const readPeer = Reflect.get(Socket.prototype, method) as () => Partial<AddressInfo>;

Reflect.set(Socket.prototype, method, function (this: Socket): Partial<AddressInfo> {
  const peer = readPeer.call(this);
  return peer.address === undefined ? peer : { ...peer, address: '192.0.2.7' };
});
