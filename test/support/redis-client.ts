/** A minimal Redis client that shares no code with the server. */
import { connect, type Socket } from 'node:net';

/** A decoded reply. An error is a string that begins with '-'. */
export type RedisValue = string | number | null | readonly RedisValue[];

/** The reply to each command that was unanswered when the server closed the connection. */
export const closedByServer = '-the server closed the connection';

export class RedisClient {
  readonly socket: Socket;
  private text = '';
  /** After the connection has failed or the server has closed it, every unanswered command gets this reply. */
  private failure: string | undefined;
  private readonly waiting: ((value: RedisValue) => void)[] = [];

  /** Connects to a port on the loopback address, or to the path of a Unix socket. */
  constructor(port: number | string) {
    const address = typeof port === 'string' ? { path: port } : { port, host: '127.0.0.1' };
    this.socket = connect({ ...address, allowHalfOpen: true });
    this.socket.on('data', (piece) => {
      this.text += piece.toString('latin1');
      // Only a line break can complete a reply. Parsing copies the text, which would take quadratic time.
      if (piece.includes('\n')) this.take();
    });
    const fail = (failure: string): void => {
      this.failure ??= failure;
      this.take();
    };
    this.socket.on('error', ({ message }) => fail(`-the connection failed: ${message}`));
    this.socket.on('end', () => fail(closedByServer));
  }

  static encode(words: readonly string[]): string {
    const bulks = words.map((word) => `$${Buffer.byteLength(word, 'latin1')}\r\n${word}\r\n`);
    return `*${words.length}\r\n${bulks.join('')}`;
  }

  /** Sends one command, e.g. 'SET key value'. */
  ask(command: string): Promise<RedisValue> {
    return this.askAll([command]).then(([reply = null]) => reply);
  }

  /** Pipelines the commands in a single socket write. */
  askAll(commands: readonly string[]): Promise<readonly RedisValue[]> {
    const replies = commands.map(() => this.reply());
    this.socket.write(
      commands.map((each) => RedisClient.encode(each.split(' '))).join(''),
      'latin1',
    );
    return Promise.all(replies);
  }

  reply(): Promise<RedisValue> {
    return new Promise((resolve) => {
      this.waiting.push(resolve);
      this.take();
    });
  }

  /** Sends the commands, and returns all unread replies and pushed messages up to a final PING. */
  async collect(...commands: readonly string[]): Promise<readonly RedisValue[]> {
    const lines = [...commands, 'PING collected'].map((each) =>
      RedisClient.encode(each.split(' ')),
    );
    this.socket.write(lines.join(''), 'latin1');
    const values: RedisValue[] = [];
    for (;;) {
      const value = await this.reply();
      if (value === this.failure) return [...values, value];
      if (['collected', 'pong,collected'].includes(String(value))) return values;
      values.push(value);
    }
  }

  close(): void {
    this.socket.destroy();
  }

  private take(): void {
    while (this.waiting.length > 0) {
      const parsed = parse(this.text, 0);
      if (parsed === undefined) break;
      this.text = this.text.slice(parsed.end);
      this.waiting.shift()?.(parsed.value);
    }
    if (this.failure !== undefined)
      for (const resolve of this.waiting.splice(0)) resolve(this.failure);
  }
}

interface Parsed {
  readonly value: RedisValue;
  readonly end: number;
}

/** Parses one reply, or returns undefined if it is incomplete. */
export function parse(text: string, at: number): Parsed | undefined {
  const end = text.indexOf('\r\n', at);
  if (end < 0) return undefined;
  const [kind, rest] = [text.charAt(at), text.slice(at + 1, end)];
  const behind = end + 2;
  if (kind === '+') return { value: rest, end: behind };
  if (kind === '-') return { value: `-${rest}`, end: behind };
  if (kind === '#') return { value: rest, end: behind };
  if (kind === ',') return { value: rest, end: behind };
  if (kind === ':') return { value: Number(rest), end: behind };
  if (kind === '_' || rest === '-1') return { value: null, end: behind };
  if (kind === '$') {
    const stop = behind + Number(rest);
    return text.length < stop + 2 ? undefined : { value: text.slice(behind, stop), end: stop + 2 };
  }
  if (!'*%~>'.includes(kind)) throw new Error(`no reply begins with ${kind}`);
  const items: RedisValue[] = [];
  let next = behind;
  for (let left = Number(rest) * (kind === '%' ? 2 : 1); left > 0; left--) {
    const item = parse(text, next);
    if (item === undefined) return undefined;
    items.push(item.value);
    next = item.end;
  }
  return { value: items, end: next };
}
