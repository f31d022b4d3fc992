/**
 * TLS termination for the ports of a node. A listener in front of each protocol server inspects the first
 * byte of a connection: a TLS handshake starts with 0x16, and no other supported protocol does. So one port
 * can serve both TLS and plaintext.
 */
import { constants } from 'node:crypto';
import { Server, type ServerOpts, type Socket } from 'node:net';
import { createServer, type TLSSocket, type Server as TlsServer } from 'node:tls';
import type { Cancel, Clock } from '../observe/clock.js';
import type { Log } from '../observe/log.js';
import type { Credentials } from './credentials.js';
import type { TlsMode } from './dial.js';
import { identityOf } from './identity.js';

/** The TLS settings that differ between the ports of a node. */
export interface PortTerms {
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

export const tlsOnly = 'this port takes only connections with TLS';

/**
 * The maximum number of client handshakes started per event-loop tick. Each costs a millisecond, so a
 * reconnect storm must not delay Raft heartbeats. Handshakes on the peer port are not queued.
 */
const handshakesPerTurn = 8;
/**
 * The handshake timeout. It covers the first byte only if TLS is required, as plaintext clients may stay
 * idle.
 */
const handshakeMsMax = 10_000;
/** Rate-limits rejection log lines, so that connections to the peer port cannot fill the disk. */
const refusalLinesPerSecond = 10;
const expiryCheckEveryMs = 1000;
/** Disables TLS session resumption, which would skip verifying the client's certificate indefinitely (D78). */
const noResumption = { secureOptions: constants.SSL_OP_NO_TICKET } as const;
const handshakeByte = 0x16;

/** The TLS state that all ports of one node share. */
export class TlsPorts {
  /** The number of open plaintext connections. */
  plainConnections = 0;
  readonly options: TlsPortsOptions;
  private readonly waiting = new Map<Socket, () => void>();
  private isScheduled = false;
  private refusals = { second: 0, count: 0 };

  constructor(options: TlsPortsOptions) {
    this.options = options;
  }

  /** Returns a listener that terminates TLS and hands its connections to `server`. */
  inFrontOf(server: Server, terms: PortTerms): Server {
    return new Front(this, server, terms);
  }

  /** Logs why a connection to the peer port was rejected, subject to a rate limit. */
  logRefusal(fields: Parameters<Log>[1], message: string): void {
    const second = Math.floor(this.options.clock.monotonicMs() / 1000);
    if (second !== this.refusals.second) this.refusals = { second, count: 0 };
    if (++this.refusals.count <= refusalLinesPerSecond) this.options.log('warn', fields, message);
  }

  get handshakesWaiting(): number {
    return this.waiting.size;
  }

  /** Queues a TLS handshake, to be started within the per-tick limit. */
  enqueue(socket: Socket, handshake: () => void): void {
    this.waiting.set(socket, handshake);
    // Evicted connections leave the queue, so the connection budget bounds it.
    socket.once('close', () => this.waiting.delete(socket));
    this.beginSome();
  }

  private beginSome(): void {
    if (this.isScheduled || this.waiting.size === 0) return;
    this.isScheduled = true;
    this.options.clock.atEndOfTick(() => {
      this.isScheduled = false;
      let left = handshakesPerTurn;
      for (const [socket, begin] of this.waiting) {
        if (left-- === 0) break;
        this.waiting.delete(socket);
        begin();
      }
      this.beginSome();
    });
  }
}

class Front extends Server {
  private readonly ports: TlsPorts;
  private readonly behind: Server;
  private readonly terms: PortTerms;
  private readonly tls: TlsServer;
  /** The connections not yet handed to the protocol server, by remote address and port. */
  private readonly silent = new Map<string, Socket>();

  constructor(ports: TlsPorts, behind: Server, terms: PortTerms) {
    super(terms.sockets);
    this.ports = ports;
    this.behind = behind;
    this.terms = terms;
    const { credentials } = ports.options;
    this.tls = createServer({
      ...credentials.pem,
      ...noResumption,
      requestCert: terms.callers !== 'browsers',
      // Accept clients without a valid certificate, because they may authenticate with a token.
      rejectUnauthorized: false,
      handshakeTimeout: handshakeMsMax,
      ...(terms.protocols && { ALPNProtocols: [...terms.protocols] }),
    });
    credentials.onChange.push(() => {
      this.tls.setSecureContext({ ...credentials.pem, ...noResumption });
    });
    this.tls.on('tlsClientError', ({ message }, socket) => {
      ports.options.log('debug', { address: socket.remoteAddress, message }, 'no TLS handshake');
      socket.destroy();
    });
    this.tls.on('secureConnection', (socket) => {
      this.onSecure(socket);
    });
    // Forward the event, because the HTTP server starts enforcing its timeouts on it.
    this.once('listening', () => behind.emit('listening'));
    this.on('connection', (socket: Socket) => {
      this.look(socket);
    });
  }

  override close(done?: (error?: Error) => void): this {
    super.close(done);
    this.behind.close();
    for (const socket of this.silent.values()) socket.destroy();
    return this;
  }

  private look(socket: Socket): void {
    const key = keyOf(socket);
    this.silent.set(key, socket);
    const { mode, clock } = this.ports.options;
    const stop: Cancel =
      mode === 'require' ? clock.after(handshakeMsMax, () => socket.destroy()) : () => undefined;
    socket.on('error', () => undefined);
    socket.once('close', () => {
      stop();
      this.silent.delete(key);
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
        if (first[0] === handshakeByte) this.shakeHands(socket);
        else this.onPlain(socket);
      });
    });
  }

  private shakeHands(socket: Socket): void {
    const begin = (): void => {
      if (!socket.destroyed) this.tls.emit('connection', socket);
    };
    if (this.terms.callers === 'nodes') begin();
    else this.ports.enqueue(socket, begin);
  }

  private onSecure(socket: TLSSocket): void {
    if (this.terms.callers !== 'nodes') {
      this.pass(socket);
      return;
    }
    const { nodeName } = this.ports.options;
    const identity = identityOf(socket, nodeName);
    if (identity?.kind !== 'node') {
      const { remoteAddress: address, authorizationError } = socket;
      const reason = authorizationError ?? `its certificate is not for ${nodeName}`;
      this.ports.logRefusal(
        { address, reason },
        'refused a peer without the certificate of a node',
      );
      socket.destroy();
      return;
    }
    this.closeAtExpiry(socket, identity.expiresAtMs ?? Infinity);
    this.pass(socket);
  }

  /**
   * Closes a peer connection when its certificate expires. The peer then reconnects with a renewed one (D78).
   */
  private closeAtExpiry(socket: TLSSocket, expiresAtMs: number): void {
    const { clock, log } = this.ports.options;
    const stop = clock.every(expiryCheckEveryMs, () => {
      if (clock.wallMs() < expiresAtMs) return;
      const { remoteAddress: address } = socket;
      log('info', { address }, "the certificate of a peer's connection has expired: closed it");
      socket.destroy();
    });
    socket.once('close', stop);
  }

  private onPlain(socket: Socket): void {
    const { mode } = this.ports.options;
    if (mode === 'require') {
      if (this.terms.callers === 'nodes')
        this.ports.logRefusal({ address: socket.remoteAddress }, 'refused a peer without TLS');
      socket.resume().end(this.terms.refusal ?? '');
      socket.setTimeout(handshakeMsMax, () => socket.destroy());
      return;
    }
    this.ports.plainConnections++;
    socket.once('close', () => this.ports.plainConnections--);
    this.pass(socket);
  }

  private pass(socket: Socket): void {
    this.silent.delete(keyOf(socket));
    this.behind.emit('connection', socket);
  }
}

function keyOf({ remoteAddress, remotePort }: Socket): string {
  return `${remoteAddress} ${remotePort}`;
}
