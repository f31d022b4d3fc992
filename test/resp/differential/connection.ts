/**
 * The differential test's connection to Quorate or Redis. It keeps the RESP type of each reply, and
 * parses replies of many megabytes in linear time.
 *
 * Long arguments are abbreviated everywhere else: `a<1000>z` stands for 1,000 bytes that start with
 * `a` and end with `z`. The bytes between are random, so that a misplaced piece shows.
 */
import { connect, type Socket } from 'node:net';
import { Random } from '../../../raft/random.js';
import { MiB } from '../../../src/runtime/bytes.js';
import type { Argv } from './cases.js';

export interface Reply {
  /** The first byte of the reply, such as `$` or `*`. */
  readonly type: string;
  /** The bytes of a string, the text of a number or error, or null for nil. */
  readonly text: string | null;
  /** The items of an aggregate. The keys and values of a map alternate. */
  readonly items: readonly Reply[];
}

/** A command may take 45 s in Quorate, so a longer silence means that the server hangs. */
const silenceMsMax = 120_000;

let filler = '';

/** The filler has no zero byte, at which Redis would stop comparing in SORT ALPHA. */
function createFiller(): string {
  const random = new Random(1);
  const bytes = Buffer.alloc(5 * MiB).map(() => 1 + random.nextInt(255));
  return Buffer.from(bytes).toString('latin1');
}

export function expandArgument(word: string): string {
  const [, head, length, tail = ''] = /^([[(]?\w+)<(\d+)>(\d*)$/.exec(word) ?? [];
  if (head === undefined) return word;
  filler ||= createFiller();
  // The bracket of a lexical bound is no part of the element.
  const name = head.replace(/^[[(]/, '');
  const start = Buffer.from(name).reduce((hash, byte) => (31 * hash + byte) % 4093, 0);
  return head + filler.slice(start, start + Number(length) - name.length - tail.length) + tail;
}

/** Encodes a reply as RESP, except that maps count their keys and values separately. */
export function encodeReply({ type, text, items }: Reply): string {
  if (text === null) return `${type}-1\r\n`;
  if (type === '$') return `$${text.length}\r\n${text}\r\n`;
  if ('*%~'.includes(type)) return `${type}${items.length}\r\n${items.map(encodeReply).join('')}`;
  return `${type}${text}\r\n`;
}

export class Connection {
  private readonly socket: Socket;
  private readonly pieces: AsyncIterator<Buffer, undefined>;
  private input: Buffer = Buffer.alloc(0);
  private offset = 0;

  /** Connects to a port on the loopback address, or to the path of a Unix socket. */
  constructor(address: number | string) {
    this.socket = connect(
      typeof address === 'string'
        ? { path: address }
        : { port: address, host: '127.0.0.1', noDelay: true },
    );
    this.socket.setTimeout(silenceMsMax, () => {
      this.socket.destroy(new Error(`the connection was silent for ${silenceMsMax} ms`));
    });
    this.pieces = this.socket[Symbol.asyncIterator]();
  }

  /** Sends the commands in one write. Only one call may be in progress. */
  async send(commands: readonly Argv[]): Promise<Reply[]> {
    const encoded = commands.map((argv) => {
      const words = argv.map(expandArgument).map((word) => `$${word.length}\r\n${word}\r\n`);
      return `*${argv.length}\r\n${words.join('')}`;
    });
    this.socket.write(encoded.join(''), 'latin1');
    const replies: Reply[] = [];
    while (replies.length < commands.length) replies.push(await this.readReply());
    return replies;
  }

  close(): void {
    this.socket.destroy();
  }

  private async readReply(): Promise<Reply> {
    let end: number;
    while ((end = this.input.indexOf(13, this.offset)) < 0 || end + 2 > this.input.length)
      await this.receive(this.input.length - this.offset + 1);
    const line = this.take(end - this.offset);
    const [type, rest] = [line.charAt(0), line.slice(1)];
    if (type === '_' || (rest === '-1' && '$*'.includes(type)))
      return { type, text: null, items: [] };
    if (type === '$') {
      if (this.input.length - this.offset < Number(rest) + 2) await this.receive(Number(rest) + 2);
      return { type, text: this.take(Number(rest)), items: [] };
    }
    if (!'*%~'.includes(type)) return { type, text: rest, items: [] };
    const items: Reply[] = [];
    while (items.length < Number(rest) * (type === '%' ? 2 : 1)) items.push(await this.readReply());
    return { type, text: '', items };
  }

  /** Consumes `length` bytes and the line end after them. */
  private take(length: number): string {
    this.offset += length + 2;
    return this.input.toString('latin1', this.offset - length - 2, this.offset - 2);
  }

  /** Waits until the unread input has at least `length` bytes. */
  private async receive(length: number): Promise<void> {
    const pieces = [this.input.subarray(this.offset)];
    for (let received = this.input.length - this.offset; received < length;) {
      const { value } = await this.pieces.next();
      if (value === undefined) throw new Error('the server closed the connection');
      pieces.push(value);
      received += value.length;
    }
    [this.input, this.offset] = [Buffer.concat(pieces), 0];
  }
}
