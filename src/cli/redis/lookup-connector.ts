/** Opens the sockets of ioredis with Quorate's name lookup, for which ioredis has no option. */
import { connect, type Socket } from 'node:net';
import { connect as connectTls } from 'node:tls';
import { AbstractConnector, type RedisOptions } from 'ioredis';
import { processClock } from '../../runtime/clock.js';
import { lookupServer } from '../../runtime/network/lookup.js';

export class LookupConnector extends AbstractConnector {
  private readonly options: RedisOptions;

  /** ioredis calls the constructor with the options of the client, including its defaults. */
  constructor(options: unknown) {
    super((options as RedisOptions).disconnectTimeout ?? 0);
    this.options = options as RedisOptions;
  }

  connect(): Promise<Socket> {
    const { host, port = 0, tls, connectTimeout = 0 } = this.options;
    const target = { host, port, lookup: lookupServer };
    const socket = typeof tls === 'object' ? connectTls({ ...target, ...tls }) : connect(target);
    // Neither the lookup nor the timeout of ioredis keeps the process alive, so this timer does.
    const cancel = processClock.after(2 * connectTimeout, () => undefined);
    socket.once('connect', cancel).once('close', cancel);
    socket.once('error', (error: Error) => (this.firstError = error));
    this.stream = socket;
    return Promise.resolve(socket);
  }
}
