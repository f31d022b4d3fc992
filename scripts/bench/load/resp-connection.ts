/**
 * A minimal RESP2 client. It scans replies without building them, so that a large one takes little
 * CPU time from the nodes, and it never retries.
 */
import { connect, type Socket } from 'node:net';

/** The words of a command. Each character is one byte. */
export type Words = readonly string[];

export interface RespResult {
  /** The first line of the last reply, such as `+OK`, or `*3` for an array of three elements. */
  head: string;
  lastBulk: Buffer | undefined;
  /** The first error, which may be an element of an array. */
  error: string | undefined;
}

export interface RespRequest {
  readonly bytes: Buffer;
  readonly replyCount: number;
}

export function encodeCommands(commands: readonly Words[]): RespRequest {
  let [text, replyCount] = ['', 0];
  for (const words of commands) {
    text += `*${words.length}\r\n`;
    for (const word of words) text += `$${word.length}\r\n${word}\r\n`;
    replyCount += words[0]?.endsWith('SUBSCRIBE') ? words.length - 1 : 1;
  }
  return { bytes: Buffer.from(text, 'latin1'), replyCount };
}

interface PendingRequest extends RespResult {
  replyCount: number;
  readonly resolve: (result: RespResult) => void;
}

export class RespConnection {
  private readonly socket: Socket;
  private readonly pending: PendingRequest[] = [];
  private unread: Buffer[] = [];
  /** The bytes that the current string still lacks. Its chunks are joined only once, when it is complete. */
  private missingBytes = 0;
  /** The elements that the current reply still lacks, in arrays of any depth. */
  private missingElements = 0;
  private closeReason = 'the connection was closed';

  constructor(address: string | undefined) {
    if (address === undefined) throw new Error('the node has no Redis port');
    const { hostname, port } = new URL(`redis://${address}`);
    this.socket = connect({ host: hostname, port: Number(port), noDelay: true });
    this.socket.on('data', (chunk: Buffer) => this.scanReplies(chunk));
    this.socket.on('error', (error) => (this.closeReason = error.message));
    this.socket.on('close', () => this.failPending());
  }

  get pendingCount(): number {
    return this.pending.length;
  }

  get isClosed(): boolean {
    return this.socket.destroyed;
  }

  /** Resolves after the last reply. A lost connection counts as an error reply. */
  send({ bytes, replyCount }: RespRequest): Promise<RespResult> {
    return new Promise((resolve) => {
      this.pending.push({ replyCount, resolve, head: '', lastBulk: undefined, error: undefined });
      if (this.socket.destroyed) return this.failPending();
      // The requests of one tick share a system call.
      this.socket.cork();
      this.socket.write(bytes);
      process.nextTick(() => this.socket.uncork());
    });
  }

  /** Sends the commands as one pipeline, and rejects if any fails. */
  async run(commands: readonly Words[]): Promise<RespResult> {
    const result = await this.send(encodeCommands(commands));
    if (result.error !== undefined) throw new Error(`${commands[0]?.[0]}: ${result.error}`);
    return result;
  }

  close(): void {
    this.socket.destroy();
  }

  private failPending(): void {
    for (const request of this.pending.splice(0))
      request.resolve({ ...request, error: request.error ?? this.closeReason });
  }

  private scanReplies(chunk: Buffer): void {
    this.unread.push(chunk);
    this.missingBytes -= chunk.length;
    if (this.missingBytes > 0) return;
    const bytes = this.unread.length === 1 ? chunk : Buffer.concat(this.unread);
    let start = 0;
    for (let request = this.pending[0]; request !== undefined; request = this.pending[0]) {
      const lineEnd = bytes.indexOf(0x0a, start) + 1;
      if (lineEnd === 0) break;
      const line = bytes.toString('latin1', start, lineEnd - 2);
      const length = Number(line.slice(1));
      const end = line[0] === '$' && length >= 0 ? lineEnd + length + 2 : lineEnd;
      this.missingBytes = end - bytes.length;
      if (this.missingBytes > 0) break;
      start = end;
      if (end > lineEnd) request.lastBulk = bytes.subarray(lineEnd, end - 2);
      if (line[0] === '-') request.error ??= line.slice(1);
      if (this.missingElements === 0) request.head = line;
      else this.missingElements--;
      if (line[0] === '*' && length > 0) this.missingElements += length;
      if (this.missingElements === 0 && --request.replyCount === 0)
        this.pending.shift()?.resolve(request);
    }
    this.unread = start < bytes.length ? [bytes.subarray(start)] : [];
  }
}
