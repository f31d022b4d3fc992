/**
 * TLS termination for the ports of a node. A listener in front of each protocol server inspects the first
 * byte of a connection: a TLS handshake starts with 0x16, and no other supported protocol does. So one port
 * can serve both TLS and plaintext.
 */
import { constants } from 'node:crypto';
import { Server, type ServerOpts, type Socket } from 'node:net';
import { createServer, type TLSSocket, type Server as TlsServer } from 'node:tls';
import type { Cancel, Clock } from '../runtime/clock.js';
import { oncePerTick } from '../runtime/tasks.js';
import { limitLogRate, type Log } from '../observe/log.js';
import type { Credentials } from './credentials.js';
import type { TlsMode } from './dial.js';
import { identifyPeer } from './identity.js';
import { readSocketHost } from '../config/address.js';

/** The TLS settings that differ between the ports of a node. */
export interface PortOptions {
  /** The socket options of the protocol server behind the listener. */
  readonly sockets: ServerOpts;
  /**
   * `nodes` requires a node certificate, `anyone` requests an optional certificate, and `browsers` requests
   * none.
   */
  readonly callers: 'nodes' | 'anyone' | 'browsers';
  /** The application protocols to advertise in the TLS handshake (ALPN). */
  readonly protocols?: readonly string[];
  /** The error sent to a plaintext client, in its own protocol, before the connection is closed. */
  readonly refusal?: string | Uint8Array;
}

export interface TlsPortsOptions {
  readonly credentials: Credentials;
  /** With `prefer`, plaintext connections are accepted too. */
  readonly mode: TlsMode;
  readonly nodeName: string;
  readonly clock: Clock;
  readonly log: Log;
}

export const tlsRequiredMessage = 'this port takes only connections with TLS';

/**
 * The maximum number of client handshakes started per event-loop tick. Each costs a millisecond, so a
 * reconnect storm must not delay Raft heartbeats. Handshakes on the peer port are not queued.
 */
const handshakesPerTick = 8;
/**
 * The handshake timeout. It covers the first byte only if TLS is required, as plaintext clients may stay
 * idle.
 */
const handshakeTimeoutMs = 10_000;
/** Rate-limits rejection log lines, so that connections to the peer port cannot fill the disk. */
const rejectionLogRate = { perSecond: 10, burst: 10 };
const expiryCheckEveryMs = 1000;
/** Disables TLS session resumption, which would skip verifying the client's certificate indefinitely. */
const noSessionResumptionOptions = { secureOptions: constants.SSL_OP_NO_TICKET } as const;
const tlsHandshakeFirstByte = 0x16;

/** The TLS state that all ports of one node share. */
export class TlsPorts {
  /** The number of open plaintext connections. */
  plainConnections = 0;
  readonly options: TlsPortsOptions;
  /** Logs why a connection to the peer port was rejected, subject to a rate limit. */
  readonly logRejection: Log;
  private readonly queuedHandshakes = new Map<Socket, () => void>();
  private readonly scheduleHandshakes: () => void;

  constructor(options: TlsPortsOptions) {
    this.options = options;
    this.logRejection = limitLogRate(options.log, options.clock, rejectionLogRate);
    this.scheduleHandshakes = oncePerTick(options.clock, () => this.startQueuedHandshakes());
  }

  /** Returns a listener that terminates TLS and hands its connections to `server`. */
  createListener(server: Server, portOptions: PortOptions): Server {
    return new TlsListener(this, server, portOptions);
  }

  get handshakesWaiting(): number {
    return this.queuedHandshakes.size;
  }

  /** Queues a TLS handshake, to be started within the per-tick limit. */
  enqueueHandshake(socket: Socket, handshake: () => void): void {
    this.queuedHandshakes.set(socket, handshake);
    // A connection that is closed or evicted leaves the queue, so the node's connection limit also
    // bounds the queue's length.
    socket.once('close', () => this.queuedHandshakes.delete(socket));
    this.scheduleHandshakes();
  }

  private startQueuedHandshakes(): void {
    let left = handshakesPerTick;
    for (const [socket, begin] of this.queuedHandshakes) {
      if (left-- === 0) break;
      this.queuedHandshakes.delete(socket);
      begin();
    }
    if (this.queuedHandshakes.size > 0) this.scheduleHandshakes();
  }
}

class TlsListener extends Server {
  private readonly ports: TlsPorts;
  private readonly protocolServer: Server;
  private readonly portOptions: PortOptions;
  private readonly tlsServer: TlsServer;
  /** The connections not yet handed to the protocol server, by remote address and port. */
  private readonly pendingSockets = new Map<string, Socket>();

  constructor(ports: TlsPorts, protocolServer: Server, portOptions: PortOptions) {
    super(portOptions.sockets);
    this.ports = ports;
    this.protocolServer = protocolServer;
    this.portOptions = portOptions;
    const { credentials } = ports.options;
    this.tlsServer = createServer({
      ...credentials.pem,
      ...noSessionResumptionOptions,
      requestCert: portOptions.callers !== 'browsers',
      // Accept clients without a valid certificate, because they may authenticate with a token.
      rejectUnauthorized: false,
      handshakeTimeout: handshakeTimeoutMs,
      ...(portOptions.protocols && { ALPNProtocols: [...portOptions.protocols] }),
    });
    credentials.onChange.push(() => {
      this.tlsServer.setSecureContext({ ...credentials.pem, ...noSessionResumptionOptions });
    });
    this.tlsServer.on('tlsClientError', ({ message }, socket) => {
      ports.options.log('debug', { address: readSocketHost(socket), message }, 'no TLS handshake');
      socket.destroy();
    });
    this.tlsServer.on('secureConnection', (socket) => {
      this.onTlsConnection(socket);
    });
    // Forward the `listening` event, because an HTTP server starts enforcing its timeouts only
    // after that event.
    this.once('listening', () => protocolServer.emit('listening'));
    this.on('connection', (socket: Socket) => {
      this.detectProtocol(socket);
    });
  }

  override close(done?: (error?: Error) => void): this {
    super.close(done);
    this.protocolServer.close();
    for (const socket of this.pendingSockets.values()) socket.destroy();
    return this;
  }

  private detectProtocol(socket: Socket): void {
    const key = formatSocketKey(socket);
    this.pendingSockets.set(key, socket);
    const { mode, clock } = this.ports.options;
    const stop: Cancel =
      mode === 'require'
        ? clock.after(handshakeTimeoutMs, () => socket.destroy())
        : () => undefined;
    socket.on('error', () => undefined);
    socket.once('close', () => {
      stop();
      this.pendingSockets.delete(key);
    });
    socket.once('readable', () => {
      stop();
      const first = socket.read() as Buffer | null;
      if (first === null) {
        socket.destroy();
        return;
      }
      socket.unshift(first);
      // Wait one tick, so that the socket is back in its unread state.
      process.nextTick(() => {
        if (first[0] === tlsHandshakeFirstByte) this.startHandshake(socket);
        else this.onPlaintextConnection(socket);
      });
    });
  }

  private startHandshake(socket: Socket): void {
    const begin = (): void => {
      if (!socket.destroyed) this.tlsServer.emit('connection', socket);
    };
    if (this.portOptions.callers === 'nodes') begin();
    else this.ports.enqueueHandshake(socket, begin);
  }

  private onTlsConnection(socket: TLSSocket): void {
    if (this.portOptions.callers !== 'nodes') {
      this.passToProtocolServer(socket);
      return;
    }
    const { nodeName } = this.ports.options;
    const identity = identifyPeer(socket, nodeName);
    if (identity?.kind !== 'node') {
      const address = readSocketHost(socket);
      const { authorizationError } = socket;
      const reason = authorizationError ?? `its certificate is not for ${nodeName}`;
      this.ports.logRejection(
        'warn',
        { address, reason },
        'refused a peer without the certificate of a node',
      );
      socket.destroy();
      return;
    }
    this.closeAtExpiry(socket, identity.expiresAtMs ?? Infinity);
    this.passToProtocolServer(socket);
  }

  /** Closes a peer connection when its certificate expires. The peer then reconnects with a renewed one. */
  private closeAtExpiry(socket: TLSSocket, expiresAtMs: number): void {
    const { clock, log } = this.ports.options;
    const stop = clock.every(expiryCheckEveryMs, () => {
      if (clock.wallMs() < expiresAtMs) return;
      const address = readSocketHost(socket);
      log('info', { address }, "the certificate of a peer's connection has expired: closed it");
      socket.destroy();
    });
    socket.once('close', stop);
  }

  private onPlaintextConnection(socket: Socket): void {
    const { mode } = this.ports.options;
    if (mode === 'require') {
      const address = readSocketHost(socket);
      if (this.portOptions.callers === 'nodes')
        this.ports.logRejection('warn', { address }, 'refused a peer without TLS');
      socket.resume().end(this.portOptions.refusal ?? '');
      socket.setTimeout(handshakeTimeoutMs, () => socket.destroy());
      return;
    }
    this.ports.plainConnections++;
    socket.once('close', () => this.ports.plainConnections--);
    this.passToProtocolServer(socket);
  }

  private passToProtocolServer(socket: Socket): void {
    this.pendingSockets.delete(formatSocketKey(socket));
    this.protocolServer.emit('connection', socket);
  }
}

function formatSocketKey({ remoteAddress, remotePort }: Socket): string {
  return `${remoteAddress} ${remotePort}`;
}
