/**
 * A minimal client for a node's plain Redis port. It sends one command at a time, and parses only
 * short replies.
 */
import { connect, type Socket } from 'node:net';
import { KvError } from '../../src/client/index.js';

/** This timeout is longer than a forwarded blocking command waits at the leader. */
const replyTimeoutMs = 8000;
const completeReplyPattern =
  /^(\*2\r\n\$\d+\r\n.*\r\n\$\d+\r\n(?<element>.*)|(?<line>[-+:].*|\*-1))\r\n$/;

export class RedisConnection {
  readonly socket: Socket;
  private receivedText = '';
  private socketError: Error | undefined;
  private onDataOrClose: () => void = () => undefined;

  /** `address` is host:port. */
  constructor(address: string) {
    const [host, port] = address.split(':');
    this.socket = connect({ host, port: Number(port), noDelay: true, timeout: replyTimeoutMs });
    this.socket.on('timeout', () => this.socket.destroy(new Error('the node is silent')));
    this.socket.on('error', (error) => (this.socketError = error));
    this.socket.on('data', (piece) => {
      this.receivedText += piece.toString();
      this.onDataOrClose();
    });
    this.socket.on('close', () => {
      this.onDataOrClose();
    });
  }

  /**
   * Sends a command. Resolves to the first line of the reply, to the popped element for BLPOP, or
   * to undefined if the node closed the connection without a reply. Rejects with KvError for an
   * error reply or a broken connection.
   */
  async sendCommand(command: string): Promise<string | undefined> {
    this.receivedText = '';
    if (this.socket.writable) this.socket.write(`${command}\r\n`);
    while (!completeReplyPattern.test(this.receivedText) && !this.socket.closed)
      await new Promise<void>((resolve) => (this.onDataOrClose = resolve));
    const { element, line } = completeReplyPattern.exec(this.receivedText)?.groups ?? {};
    const reply = element ?? line;
    if (reply === undefined && this.socketError !== undefined)
      throw createUnknownOutcomeError(this.socketError.message);
    if (reply?.startsWith('-') !== true) return reply;
    throw parseErrorReply(reply.slice(1));
  }

  /** Works like `sendCommand`, but rejects if the node closes the connection without a reply. */
  async sendAndRequireReply(command: string): Promise<string> {
    const reply = await this.sendCommand(command);
    if (reply === undefined) throw createUnknownOutcomeError('the node has closed the connection');
    return reply;
  }
}

/** Converts the text of an error reply to an error that says whether the command may have applied. */
export function parseErrorReply(text: string): KvError {
  if (!/^(CLUSTERDOWN|TRYAGAIN|TIMEOUT|OOM)/.test(text)) return createUnknownOutcomeError(text);
  return new KvError(text, { code: 'KV_UNAVAILABLE', outcome: 'notApplied' });
}

export function createUnknownOutcomeError(why: string): KvError {
  return new KvError(why, { code: 'KV_UNKNOWN_OUTCOME', outcome: 'unknown' });
}
