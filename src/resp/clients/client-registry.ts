/**
 * The Redis connections of one node, on both of its ports. CLIENT LIST, KILL and UNBLOCK find
 * connections here, and INFO takes its figures about them from here.
 */
import type { Socket } from 'node:net';
import type { ConnectedClient } from './client-state.js';
import { Monitors } from './monitors.js';
import { readSocketHost, formatAddress } from '../../config/address.js';

/** Scripts can invent error codes, so only this many are counted by name. */
const errorCodesMax = 128;

export class ClientRegistry {
  readonly monitors = new Monitors();
  private readonly clients = new Map<number, ConnectedClient>();
  private readonly issueId: () => number;
  /** The totals since the last reset. The byte counts omit the open connections. */
  private totals = { connections: 0, rejected: 0, errors: 0, inputBytes: 0, outputBytes: 0 };
  private readonly errorsByCode = new Map<string, number>();

  /** `issueId` returns ascending ids. */
  constructor(issueId: () => number) {
    this.issueId = issueId;
  }

  /** Registers the connection that `create` builds with a new id, until its socket closes. */
  add<C extends ConnectedClient>(socket: Socket, create: (id: number) => C): C {
    const client = create(this.issueId());
    this.clients.set(client.id, client);
    this.totals.connections++;
    socket.on('close', () => {
      this.clients.delete(client.id);
      this.monitors.remove(client.id);
      this.totals.inputBytes += socket.bytesRead;
      this.totals.outputBytes += socket.bytesWritten;
    });
    return client;
  }

  find(id: number): ConnectedClient | undefined {
    const client = this.clients.get(id);
    return client?.socket.destroyed === false ? client : undefined;
  }

  /** Returns the open connections, oldest first. */
  list(): readonly ConnectedClient[] {
    return [...this.clients.values()].filter(({ socket }) => !socket.destroyed);
  }

  /** Called when the connection limit turns a client away. */
  countRejection(): void {
    this.totals.rejected++;
  }

  countErrorReply(code: string): void {
    this.totals.errors++;
    const count = this.errorsByCode.get(code) ?? 0;
    if (count > 0 || this.errorsByCode.size < errorCodesMax) this.errorsByCode.set(code, count + 1);
  }

  resetStats(): void {
    const { input, output } = this.sumOpenTraffic();
    this.totals = {
      connections: 0,
      rejected: 0,
      errors: 0,
      inputBytes: -input,
      outputBytes: -output,
    };
    this.errorsByCode.clear();
  }

  buildInfoSections(): Readonly<
    Record<'Clients' | 'Stats' | 'Errorstats', Record<string, string | number>>
  > {
    const { totals } = this;
    const clients = this.list();
    const { input, output } = this.sumOpenTraffic();
    const errors = [...this.errorsByCode].map(([code, count]): [string, string] => [
      `errorstat_${code}`,
      `count=${count}`,
    ]);
    return {
      Clients: {
        connected_clients: clients.length,
        blocked_clients: clients.filter(({ isBlocked }) => isBlocked).length,
        pubsub_clients: clients.filter(({ subscriptions }) => subscriptions.isActive).length,
        watching_clients: clients.filter(({ transaction }) => transaction.watchedCount > 0).length,
      },
      Stats: {
        total_connections_received: totals.connections,
        rejected_connections: totals.rejected,
        total_net_input_bytes: totals.inputBytes + input,
        total_net_output_bytes: totals.outputBytes + output,
        total_error_replies: totals.errors,
      },
      Errorstats: Object.fromEntries(errors),
    };
  }

  private sumOpenTraffic(): { readonly input: number; readonly output: number } {
    let [input, output] = [0, 0];
    for (const { socket } of this.clients.values()) {
      input += socket.bytesRead;
      output += socket.bytesWritten;
    }
    return { input, output };
  }
}

/** Formats one end of a connection as Redis does, with brackets around an IPv6 address. */
export function formatEndpoint(socket: Socket, end: 'remote' | 'local'): string {
  const host = readSocketHost(socket, end) ?? '?';
  return formatAddress({ host, port: socket[`${end}Port`] ?? 0 });
}
