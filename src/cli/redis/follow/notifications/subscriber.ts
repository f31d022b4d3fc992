/**
 * Receives the keyspace notifications of one server. Redis keeps none for a subscriber that is away, so
 * this connection is never opened again: if it closes, the import fails.
 */
import { Redis } from 'ioredis';
import { formatAddress } from '../../../../config/address.js';
import { asError, messageOf } from '../../../../runtime/errors.js';
import { buildIoredisOptions } from '../../clients.js';
import type { ServerOptions } from '../../connection.js';
import { HistoryLost } from '../followed-server.js';

/** Called for each notification, in the order of the writes. If it throws, the subscription fails. */
export type EventListener = (database: number, event: string, key: Buffer) => void;

const channelPrefix = '__keyevent@';

export class Subscriber {
  private readonly name: string;
  private readonly client: Redis;
  private closeReason: Error | undefined;

  constructor(server: ServerOptions, listener: EventListener) {
    const { host, port, timeoutMs } = server;
    this.name = formatAddress(server);
    const options = { host, port, commandTimeout: timeoutMs, retryStrategy: () => null };
    this.client = new Redis({ ...buildIoredisOptions(server), ...options });
    this.client.on('error', (error: Error) => this.noteDisconnection(error.message));
    this.client.on('close', () =>
      this.noteDisconnection('it may have restarted, or reached its client-output-buffer-limit'),
    );
    this.client.on('pmessageBuffer', (_: unknown, channel: Buffer, key: Buffer) => {
      const text = channel.toString('latin1', channelPrefix.length);
      try {
        listener(Number.parseInt(text, 10), text.slice(text.indexOf(':') + 1), key);
      } catch (error) {
        this.close(asError(error));
      }
    });
  }

  /** Subscribes to the events of all databases, and resolves to the server's reply to INFO. */
  async start(): Promise<string> {
    try {
      await this.client.connect();
      const info = await this.client.info();
      await this.client.psubscribe(`${channelPrefix}*__:*`);
      return info;
    } catch (cause) {
      throw new Error(`cannot subscribe to ${this.name}: ${messageOf(cause)}`, { cause });
    }
  }

  /**
   * Resolves once the listener has seen every write that the server executed before this call. The
   * server sends its reply to PING behind the notifications that it has already queued.
   */
  async drain(): Promise<void> {
    await this.client.ping().catch((error: unknown) => this.noteDisconnection(messageOf(error)));
    this.requireOpen();
  }

  /** Throws the reason why the subscription has ended, if it has. */
  requireOpen(): void {
    if (this.closeReason !== undefined) throw this.closeReason;
  }

  close(reason = new Error('the import has ended')): void {
    if (this.closeReason !== undefined) return;
    this.closeReason = reason;
    if (this.client.status !== 'end') this.client.disconnect();
  }

  private noteDisconnection(detail: string): void {
    this.close(new HistoryLost(this.name, `has stopped sending notifications (${detail})`));
  }
}
