/**
 * One HTTP/2 connection to a node's client port, for the gRPC calls of a client or of another node.
 *
 * It notices by itself when the other side is gone without a word: a NAT forgot the connection, a laptop
 * slept, a host lost its power. TCP would go on trying for a quarter of an hour.
 */
import { connect, type ClientHttp2Session, type ClientHttp2Stream } from 'node:http2';
import type { Socket } from 'node:net';
import { dialUrl, type Dial } from '../../proto/dial.js';

/** Calls `fire` after so many milliseconds; returns what stops it. */
export type After = (ms: number, fire: () => void) => () => void;

/** Bytes of replies on their way at once: at 64 KiB, HTTP/2's default, a megabyte takes 16 round trips. */
const windowBytes = 8 * 1024 * 1024;
/** Between two looks at whether anything has come, while calls wait. */
const lookEveryMs = 1000;
/** After one look in vain the node is asked for a sign of life, after so many the connection is given up. */
const looksMax = 4;
/** A long request has a ping behind each piece. More than these are not sent until some are answered. */
const pingsMax = 512;

export class NodeConnection {
  /** Rises with each byte of a reply, and with each piece of a long request that has reached the node. */
  progress = 0;
  private readonly session: ClientHttp2Session;
  private socket: Socket | undefined;
  private readonly after: After;
  private calls = 0;
  private connected = false;
  /** At the last look. */
  private bytesRead = 0;
  /** One after the other, also of calls that have given up. */
  private looksInVain = 0;
  private stopLooking: () => void = () => undefined;

  /** Throws for an address that is none. `address`: host:port. */
  constructor(address: string, after: After, dial: Dial) {
    this.after = after;
    this.session = connect(`http://${address}`, {
      // The errors of a pushed stream would have no listener.
      settings: { initialWindowSize: windowBytes, enablePush: false },
      maxSessionMemory: 1024,
      maxOutstandingPings: pingsMax,
      createConnection: (authority) => (this.socket = dialUrl(dial, authority)),
    });
    this.session.unref();
    this.session.on('connect', () => {
      this.connected = true;
      // The setting above is for each stream; all of them together have another window.
      this.session.setLocalWindowSize(windowBytes);
    });
    this.session.on('error', () => {
      // Its streams fail by themselves and say so to their callers.
      this.session.destroy();
    });
  }

  /** Before that nothing can have left. */
  get wasConnected(): boolean {
    return this.connected;
  }

  get takesCalls(): boolean {
    return !this.session.destroyed && !this.session.closed;
  }

  /** Throws when the connection takes no more calls. The process is held until the stream is closed. */
  open(headers: Readonly<Record<string, string>>): ClientHttp2Stream {
    const stream = this.session.request({
      ':method': 'POST',
      'content-type': 'application/grpc+proto',
      te: 'trailers',
      ...headers,
    });
    this.calls += 1;
    if (this.calls === 1) {
      this.session.ref();
      this.look();
    }
    stream.on('error', (cause) => {
      // After 2^30 calls; the session itself would stay, and refuse every call from now on.
      if ('code' in cause && cause.code === 'ERR_HTTP2_OUT_OF_STREAMS') this.retire();
    });
    stream.on('close', () => {
      this.calls -= 1;
      if (this.calls === 0) this.rest();
    });
    return stream;
  }

  /**
   * Called after a piece of a request was written. The node answers the ping when that piece has arrived, which tells a
   * slow link from a dead one. The socket cannot tell: buffers on the way take megabytes at once.
   */
  confirmUpload(): void {
    if (this.session.destroyed) return;
    this.session.ping((error) => {
      if (error === null) this.progress += 1;
    });
  }

  /** No more calls; those under way end in their own time. */
  retire(): void {
    this.session.close();
  }

  /** Whatever is under way breaks. */
  destroy(reason?: string): void {
    this.stopLooking();
    this.session.destroy(reason === undefined ? undefined : new Error(reason));
    // While it connects the session leaves it alone, and the process would be held for two minutes.
    this.socket?.destroy();
  }

  /** Calls `fire` once there was no `progress` for so long; returns what stops it. */
  onSilence(ms: number, fire: () => void): () => void {
    const before = this.progress;
    let stop = this.after(ms, () => {
      if (this.progress === before) fire();
      else stop = this.onSilence(ms, fire);
    });
    return () => {
      stop();
    };
  }

  /** Counts looks, not time: after a pause of this process what came meanwhile is still to be read. */
  private look(): void {
    this.stopLooking = this.after(lookEveryMs, () => {
      if (this.session.destroyed) return;
      const { bytesRead } = this.session.socket;
      this.looksInVain = bytesRead === this.bytesRead ? this.looksInVain + 1 : 0;
      this.bytesRead = bytesRead;
      if (this.looksInVain === 1) this.session.ping(() => undefined);
      if (this.looksInVain < looksMax) this.look();
      else this.destroy(`nothing was heard from it for ${(looksMax * lookEveryMs) / 1000} s`);
    });
  }

  private rest(): void {
    this.stopLooking();
    // While it connects its sockets come and go, and each of them would hold the process.
    if (this.connected) this.session.unref();
    else this.destroy();
  }
}
