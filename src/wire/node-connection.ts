/**
 * One HTTP/2 connection to a node's client port, used for gRPC calls by clients and by other nodes.
 *
 * A liveness check with pings detects a peer that disappeared silently, for example after a NAT
 * timeout or a power loss. TCP alone would keep retransmitting for about 15 minutes.
 */
import { connect, type ClientHttp2Session, type ClientHttp2Stream } from 'node:http2';
import type { Socket } from 'node:net';
import { dialUrl, type Dial } from '../runtime/network/dial.js';
import { forgetAddress } from '../runtime/network/lookup.js';

/** Calls `fire` after `ms` milliseconds, and returns a function that cancels the timer. */
export type StartTimer = (ms: number, fire: () => void) => () => void;

/**
 * The HTTP/2 flow-control window for replies. With the default of 64 KiB, one megabyte would take
 * 16 round trips.
 */
const windowBytes = 8 * 1024 * 1024;
/** The interval of the liveness check, which runs while calls are in flight. */
const livenessIntervalMs = 1000;
/**
 * The connection is destroyed after this many consecutive checks without incoming bytes. The first
 * such check sends a ping.
 */
const silentChecksMax = 4;
/** The limit on unanswered pings. A long request sends one ping after each chunk. */
const unansweredPingsMax = 512;

export interface NodeConnectionOptions {
  /** Whether a call in flight keeps the process alive. An idle connection never does. */
  readonly keepsProcessAlive: boolean;
  /** Whether the liveness check runs while calls are in flight. */
  readonly checksLiveness: boolean;
}

export class NodeConnection {
  /**
   * A counter that increases with each received byte, and with each chunk of a long request that
   * reaches the node.
   */
  progress = 0;
  /** True once the connection only waits for its calls to finish; see `closeGracefully`. */
  isDraining = false;
  private readonly session: ClientHttp2Session;
  private socket: Socket | undefined;
  /** This is the host name that the connection has looked up. `abandonAddress` makes the resolver forget its IP address. */
  private host = '';
  private readonly startTimer: StartTimer;
  private readonly options: NodeConnectionOptions;
  private callsInFlight = 0;
  private connected = false;
  /** The socket's `bytesRead` at the previous liveness check. */
  private bytesRead = 0;
  /**
   * The number of consecutive liveness checks without incoming bytes. The count persists across
   * calls that time out.
   */
  private silentChecks = 0;
  private cancelLivenessCheck: () => void = () => undefined;

  /** Starts connecting to `address`, which is host:port. Throws if the address is malformed. */
  constructor(
    address: string,
    startTimer: StartTimer,
    dial: Dial,
    options: NodeConnectionOptions = { keepsProcessAlive: true, checksLiveness: true },
  ) {
    this.options = options;
    this.startTimer = startTimer;
    this.session = connect(`http://${address}`, {
      // Server push is disabled because errors on a pushed stream would have no listener.
      settings: { initialWindowSize: windowBytes, enablePush: false },
      maxSessionMemory: 1024,
      maxOutstandingPings: unansweredPingsMax,
      createConnection: (authority) => {
        this.host = authority.hostname;
        return (this.socket = dialUrl(dial, authority));
      },
    });
    this.session.unref();
    this.session.on('connect', () => {
      this.connected = true;
      // If the host name has several addresses, each attempt creates a new socket, which must be
      // unreferenced again.
      if (!options.keepsProcessAlive) this.session.unref();
      // `initialWindowSize` applies to each stream. The connection as a whole has a separate
      // window.
      this.session.setLocalWindowSize(windowBytes);
    });
    this.session.on('error', () => {
      // The session's streams fail on their own, and report the error to their callers.
      this.session.destroy();
    });
  }

  /** Whether the connection was ever established. If not, no request can have been sent. */
  get wasConnected(): boolean {
    return this.connected;
  }

  get callCount(): number {
    return this.callsInFlight;
  }

  get acceptsCalls(): boolean {
    return !this.isDraining && !this.session.destroyed && !this.session.closed;
  }

  /** Opens a stream. Throws if the connection accepts no more calls. */
  open(headers: Readonly<Record<string, string>>): ClientHttp2Stream {
    const stream = this.session.request({
      ':method': 'POST',
      'content-type': 'application/grpc+proto',
      te: 'trailers',
      ...headers,
    });
    this.addCall();
    stream.on('error', (cause) => {
      // Stream ids run out after 2^30 calls. Unless it is closed, the session would stay open and
      // reject every new call.
      if ('code' in cause && cause.code === 'ERR_HTTP2_OUT_OF_STREAMS') this.closeGracefully();
    });
    stream.on('close', () => {
      this.removeCall();
    });
    return stream;
  }

  /** Counts one more call in flight. The first one keeps the process alive, and starts the liveness check. */
  addCall(): void {
    this.callsInFlight += 1;
    if (this.callsInFlight > 1) return;
    if (this.options.keepsProcessAlive) this.session.ref();
    if (this.options.checksLiveness) this.scheduleLivenessCheck();
  }

  removeCall(): void {
    this.callsInFlight -= 1;
    if (this.callsInFlight === 0) this.onIdle();
  }

  /**
   * Sends a ping after a chunk of a long request. The node answers once the chunk has arrived,
   * which distinguishes a slow link from a dead one. A completed socket write would prove nothing,
   * because network buffers absorb megabytes at once.
   */
  pingToConfirmUpload(): void {
    if (this.session.destroyed) return;
    this.session.ping((error) => {
      if (error === null) this.progress += 1;
    });
  }

  /**
   * Stops accepting calls, and lets the calls in flight finish. The session stays open until then,
   * because a closed one sends no pings, and the liveness check would end every quiet call.
   */
  closeGracefully(): void {
    this.isDraining = true;
    if (this.callsInFlight === 0) this.onIdle();
  }

  /**
   * Closes a connection that has led to the wrong node, once its calls have finished. The next
   * connection to this address looks the name up again.
   */
  abandonAddress(): void {
    forgetAddress(this.host);
    this.closeGracefully();
  }

  /** Closes the connection immediately, which fails the calls in flight. */
  destroy(reason?: string): void {
    this.cancelLivenessCheck();
    this.session.destroy(reason === undefined ? undefined : new Error(reason));
    // A session does not destroy a socket that is still connecting, and that socket would keep the
    // process alive for two minutes.
    this.socket?.destroy();
  }

  /**
   * Calls `fire` when a period of `ms` milliseconds passes without `progress`. Returns a function
   * that cancels the timer.
   */
  startInactivityTimer(ms: number, fire: () => void): () => void {
    const before = this.progress;
    let stop = this.startTimer(ms, () => {
      if (this.progress === before) fire();
      else stop = this.startInactivityTimer(ms, fire);
    });
    return () => {
      stop();
    };
  }

  /**
   * Schedules the next liveness check. Silence is measured in checks instead of elapsed time,
   * because after a pause of this process, received data may still be unread.
   */
  private scheduleLivenessCheck(): void {
    this.cancelLivenessCheck = this.startTimer(livenessIntervalMs, () => {
      if (this.session.destroyed) return;
      const { bytesRead } = this.session.socket;
      this.silentChecks = bytesRead === this.bytesRead ? this.silentChecks + 1 : 0;
      this.bytesRead = bytesRead;
      if (this.silentChecks === 1) this.session.ping(() => undefined);
      if (this.silentChecks < silentChecksMax) this.scheduleLivenessCheck();
      else
        this.destroy(
          `nothing was heard from it for ${(silentChecksMax * livenessIntervalMs) / 1000} s`,
        );
    });
  }

  private onIdle(): void {
    this.cancelLivenessCheck();
    // A session that is still connecting creates new sockets, each of which would keep the process
    // alive, so destroy it.
    if (!this.connected) return this.destroy();
    this.session.unref();
    if (this.isDraining) this.session.close();
  }
}
