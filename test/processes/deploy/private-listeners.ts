/** Keeps the listeners of a simulated container on its own loopback address. */
import { Server, type ListenOptions } from 'node:net';

/** Binds each server that listens on all interfaces, and thus names no host, to `ownAddress`. */
export function confineListeners(ownAddress: string): void {
  const { listen } = Server.prototype;
  Server.prototype.listen = function (this: Server, first: unknown, ...rest: unknown[]): Server {
    const hasPort = typeof first === 'object' && (first as ListenOptions).port !== undefined;
    const options = hasPort ? { host: ownAddress, ...first } : first;
    return Reflect.apply(listen, this, [options, ...rest]) as Server;
  };
}
