/**
 * The TCP proxies between one client and all nodes, which can cut that client off or lose a reply.
 *
 * The proxies forward bytes without parsing them. To drop the reply to a write, they delay each chunk
 * from a node while they read the key from the cluster, and close the connections if it has changed.
 * A node replies only after it has committed, and the read is linearizable, so the reply to the write
 * cannot slip through.
 */
import { once } from 'node:events';
import { createServer, type AddressInfo, type Server, type Socket } from 'node:net';
import { Transform } from 'node:stream';
import { z } from 'zod';
import { messageOf } from '../../runtime/errors.js';
import { keySchema, parseArgument } from '../arguments.js';
import { host } from '../ports.js';
import { FaultUnavailableError } from './network.js';
import { relayConnection } from './relay.js';

export interface DropReplyOptions {
  /** Lets the client reconnect at once. By default it stays cut off, so that no retry can learn the outcome. */
  readonly reconnect?: boolean | undefined;
}

/** Injects faults for the client that connects through this proxy. Other clients are not affected. */
export interface ClientProxy {
  /** Maps every gRPC and Redis address of the nodes to the address that the client must use instead. */
  readonly addressMap: Readonly<Record<string, string>>;
  /** Holds back all bytes in both directions until `heal`. Rejects if no client has used the proxy yet. */
  isolate(): Promise<void>;
  /**
   * Drops the first reply after `key` has changed, by closing the client's connections. The client is
   * then isolated, unless `reconnect` is set.
   */
  dropReply(key: string | Uint8Array, options?: DropReplyOptions): Promise<void>;
  /**
   * Ends the isolation, and cancels a pending `dropReply`. Rejects if `dropReply` was called but has
   * dropped no reply.
   */
  heal(): Promise<void>;
}

/** Returns a string that changes whenever the key does. The read must be linearizable. */
type ReadVersion = (key: Uint8Array) => Promise<string>;

interface PendingDrop {
  readonly key: Uint8Array;
  readonly version: string;
  readonly reconnect: boolean;
}

const dropOptionsSchema = z.strictObject({ reconnect: z.boolean().default(false) });

export class TcpClientProxy implements ClientProxy {
  readonly addressMap: Record<string, string> = {};
  private readonly readVersion: ReadVersion;
  private readonly servers: Server[] = [];
  private readonly sockets = new Set<Socket>();
  private wasUsed = false;
  /** While the client is isolated, this has a function for each held chunk, which forwards it. */
  private held: (() => void)[] | undefined;
  private pendingDrop: PendingDrop | undefined;
  /** The reason why a requested fault has not happened, which `heal` reports. */
  private failure: string | undefined;

  constructor(readVersion: ReadVersion) {
    this.readVersion = readVersion;
  }

  /** Opens the proxy for one address of a node. */
  async listen(target: string): Promise<void> {
    const server = createServer((socket) => {
      this.wasUsed = true;
      this.sockets.add(socket);
      socket.on('close', () => this.sockets.delete(socket));
      const requests = this.createStream(() => Promise.resolve());
      const replies = this.createStream(() => this.dropIfKeyChanged());
      relayConnection(socket, target, { requests: [requests], replies: [replies] });
    });
    this.servers.push(server);
    await once(server.listen(0, host), 'listening');
    this.addressMap[target] = `${host}:${(server.address() as AddressInfo).port}`;
  }

  isolate(): Promise<void> {
    if (!this.wasUsed)
      return Promise.reject(
        new FaultUnavailableError(
          "isolate: no client has connected through the proxy's addressMap yet",
        ),
      );
    this.held ??= [];
    return Promise.resolve();
  }

  async dropReply(key: string | Uint8Array, options: DropReplyOptions = {}): Promise<void> {
    const bytes = Buffer.from(parseArgument('dropReply', keySchema, key));
    const { reconnect } = parseArgument('dropReply', dropOptionsSchema, options);
    const version = await this.readVersion(bytes);
    if (this.pendingDrop !== undefined)
      throw new FaultUnavailableError('dropReply: the previous call has not dropped its reply yet');
    this.pendingDrop = { key: bytes, version, reconnect };
  }

  heal(): Promise<void> {
    const { held = [], pendingDrop } = this;
    const failure = this.failure ?? (pendingDrop && 'no reply has followed a change of its key');
    this.held = this.pendingDrop = this.failure = undefined;
    for (const forward of held) forward();
    if (failure === undefined) return Promise.resolve();
    return Promise.reject(new FaultUnavailableError(`heal: dropReply had no effect: ${failure}`));
  }

  close(): void {
    for (const server of this.servers) server.close();
    this.closeConnections();
  }

  /** Creates one direction of a connection. Each chunk waits for `inspect`, and then for the end of an isolation. */
  private createStream(inspect: () => Promise<void>): Transform {
    return new Transform({
      transform: (chunk: Buffer, _encoding, done) => {
        const forward = (): void => {
          done(null, chunk);
        };
        void inspect().then(() => {
          if (this.held === undefined) forward();
          else this.held.push(forward);
        });
      },
    });
  }

  private async dropIfKeyChanged(): Promise<void> {
    const drop = this.pendingDrop;
    if (drop === undefined) return;
    try {
      const version = await this.readVersion(drop.key);
      if (version === drop.version || this.pendingDrop !== drop) return;
      this.closeConnections();
      if (!drop.reconnect) this.held ??= [];
    } catch (error) {
      if (this.pendingDrop !== drop) return;
      this.failure = `its key could not be read: ${messageOf(error)}`;
    }
    this.pendingDrop = undefined;
  }

  private closeConnections(): void {
    for (const socket of this.sockets) socket.destroy();
  }
}
