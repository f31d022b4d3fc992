/**
 * Ports that take TLS. In front of the server that knows the protocol there is one that looks at the first
 * byte: a TLS handshake begins with 0x16, and nothing else that a node understands does.
 */
import { constants } from 'node:crypto';
import { Server, type ServerOpts, type Socket } from 'node:net';
import { createServer, type TLSSocket, type Server as TlsServer } from 'node:tls';
import type { Cancel, Clock } from '../observe/clock.js';
import type { Log } from '../observe/log.js';
import type { Credentials } from './credentials.js';
import type { TlsMode } from './dial.js';
import { identityOf } from './identity.js';

/** What differs between the ports of a node. */
export interface PortTerms {
  /** Options of the sockets, as the server behind has them. */
  readonly sockets: ServerOpts;
  /** `nodes`: others are refused. `anyone`: who has a certificate may show it. `browsers`: no client is asked for one. */
  readonly callers: 'nodes' | 'anyone' | 'browsers';
  /** Said over TLS about the protocol behind it (ALPN). */
  readonly protocols?: readonly string[];
  /** Tells a client without TLS, in its own protocol, why the connection ends. */
  readonly refusal?: string | Uint8Array;
}

export interface TlsPortsOptions {
  readonly credentials: Credentials;
  /** `prefer`: connections without TLS are taken, too. */
  readonly mode: TlsMode;
  readonly nodeName: string;
  readonly clock: Clock;
  readonly log: Log;
}

export const tlsOnly = 'this port takes only connections with TLS';

/**
 * Each costs a millisecond, and clients may all come back at once: heartbeats of the groups have their turn
 * in between. Nodes do not wait.
 */
const handshakesPerTurn = 8;
/** Also for the first byte, where only TLS is taken: Redis clients without it may wait with their first command. */
const handshakeMsMax = 10_000;
/** Anybody can connect to the peer port, and must not fill the disk with its log. */
const refusalLinesPerSecond = 10;
const expiryCheckEveryMs = 1000;
/** A resumed session skips the verification of the client's certificate, and renews its own ticket without end (D78). */
const noResumption = { secureOptions: constants.SSL_OP_NO_TICKET } as const;
const handshakeByte = 0x16;

/** All ports of one node. */
export class TlsPorts {
  /** Open connections without TLS. */
  plainConnections = 0;
  readonly options: TlsPortsOptions;
  private readonly waiting = new Map<Socket, () => void>();
  private isScheduled = false;
  private refusals = { second: 0, count: 0 };

  constructor(options: TlsPortsOptions) {
    this.options = options;
  }

  /** Returns the server that is to listen; `server` gets its connections. */
  inFrontOf(server: Server, terms: PortTerms): Server {
    return new Front(this, server, terms);
  }

  /** Logs why a connection to the peer port was refused, unless there are too many. */
  logRefusal(fields: Parameters<Log>[1], message: string): void {
    const second = Math.floor(this.options.clock.monotonicMs() / 1000);
    if (second !== this.refusals.second) this.refusals = { second, count: 0 };
    if (++this.refusals.count <= refusalLinesPerSecond) this.options.log('warn', fields, message);
  }

  get handshakesWaiting(): number {
    return this.waiting.size;
  }

  /** Runs it in its turn. */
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
  /** Not given to the server behind yet, by the address of the other end. */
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
      // Who has no valid certificate has no identity, and may have a token.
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
    // Some servers begin their work then, such as HTTP with its time limits.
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
      // A tick later the socket is again as if nothing had been read from it.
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

  /** The peer connects again at once, with its renewed certificate if it has one (D78). */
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
