/**
 * Connects to Redis as a replica does, with PSYNC. The server sends a snapshot, and then its *replication
 * stream*: every later write, as a command. An *offset* counts the bytes of that stream, and the
 * *replication id* names the history to which offsets refer. A failover or a restart changes the id.
 *
 * Redis treats a renamed PSYNC as the older SYNC. It then sends the same data, but states the id and the
 * offset only within the snapshot, and cannot continue a stream that has broken off.
 */
import { connect, isIP, type Socket } from 'node:net';
import { setTimeout } from 'node:timers/promises';
import { connect as connectTls } from 'node:tls';
import { lookupServer } from '../../../runtime/network/lookup.js';
import { encodeBulkStrings } from '../../../backup/values/dump-item.js';
import { noBytes } from '../../../runtime/bytes.js';
import { formatAddress } from '../../../config/address.js';
import { messageOf } from '../../../runtime/errors.js';
import { ByteInput } from '../../../rdb/byte-input.js';
import type { ServerOptions } from '../connection.js';
import { readSnapshotKeys } from '../snapshot-file.js';
import { failoverCause, HistoryLost } from './followed-server.js';
import { appendToTemporaryFile, Spool, SpoolError } from './spool.js';

/** A connection that is silent for this long is broken, because Redis pings its replicas every 10 s. */
const silenceMsMax = 60_000;
const tickMs = 1000;
const reconnectionsMax = 10;

export class ReplicaLink {
  readonly name: string;
  /** The replication stream after the snapshot. It is closed with the reason if the link fails. */
  readonly stream: Spool;
  replicationId = '?';
  receivedOffset = 0;
  /** The offset up to which Quorate has all writes. The source shows it in INFO, and WAIT relies on it. */
  appliedOffset = 0;
  private readonly server: ServerOptions;
  private readonly psyncCommand: string;
  private socket: Socket | undefined;
  private isStreaming = false;
  private isClosed = false;
  private canResume = true;
  /**
   * The arrival time and end offset of each unapplied part of the stream, oldest first. The
   * replication lag is computed from them.
   */
  private arrivals: { readonly timeMs: number; endOffset: number }[] = [];

  /** `psyncCommand` is the name under which the server knows PSYNC. */
  constructor(server: ServerOptions, queueBytesMax: number, psyncCommand = 'PSYNC') {
    this.psyncCommand = psyncCommand;
    this.stream = new Spool(queueBytesMax);
    this.server = server;
    this.name = formatAddress(server);
  }

  /** Appends a snapshot to the file and resolves to its offset. The stream is then received in the background. */
  async start(descriptor: number, onProgress: (bytes: number) => void): Promise<number> {
    try {
      const { input, reply } = await this.requestStream('-1');
      this.canResume = reply.startsWith('+FULLRESYNC ');
      if (!this.canResume && !reply.startsWith('$'))
        throw new Error(explainRefusal(reply.slice(1)));
      const header = this.canResume ? await readNonEmptyLine(input) : reply;
      for await (const chunk of readSnapshot(header, input)) {
        appendToTemporaryFile(descriptor, chunk);
        onProgress(input.position);
      }
      const [id = '', offset] = this.canResume
        ? reply.split(' ').slice(1)
        : await readPosition(descriptor);
      [this.replicationId, this.receivedOffset] = [id, Number(offset)];
      this.receiveStream(input).catch((error: unknown) => this.close(error as Error));
      return Number(offset);
    } catch (cause) {
      if (cause instanceof SpoolError) throw cause;
      throw new Error(`no snapshot came from ${this.name}: ${messageOf(cause)}`, { cause });
    }
  }

  /** The age of the oldest received write that Quorate may still lack. */
  get lagMs(): number {
    this.arrivals = this.arrivals.filter(({ endOffset }) => endOffset > this.appliedOffset);
    return Math.max(0, Date.now() - (this.arrivals[0]?.timeMs ?? Infinity));
  }

  close(reason = new Error('the import has ended')): void {
    this.isClosed = true;
    this.socket?.destroy();
    this.stream.close(reason);
  }

  private async receiveStream(firstInput: ByteInput): Promise<never> {
    for (let input = firstInput; ; input = await this.resume()) {
      this.isStreaming = true;
      // A failed read means a broken connection, and `resume` reports the cause if it lasts.
      const readChunk = (): Promise<Buffer> => input.readAvailable().catch(() => noBytes);
      for (let chunk = await readChunk(); chunk.length > 0; chunk = await readChunk()) {
        this.stream.append(chunk);
        this.receivedOffset += chunk.length;
        const [last, timeMs] = [this.arrivals.at(-1), Date.now()];
        if (last !== undefined && timeMs - last.timeMs < 100) last.endOffset = this.receivedOffset;
        else this.arrivals.push({ timeMs, endOffset: this.receivedOffset });
      }
    }
  }

  /** Reconnects, and continues the stream where it broke off. */
  private async resume(): Promise<ByteInput> {
    if (!this.canResume)
      throw new HistoryLost(
        this.name,
        'has lost the connection, which a renamed PSYNC cannot continue',
      );
    let problem = '';
    for (let attempt = 0; attempt < reconnectionsMax && !this.isClosed; attempt++) {
      const { input, reply } = await this.requestStream(String(this.receivedOffset + 1)).catch(
        (error: unknown) => ({ input: undefined, reply: `-${messageOf(error)}` }),
      );
      const [status, id = this.replicationId] = reply.split(' ');
      if (input !== undefined && reply.startsWith('+')) {
        // After a failover, the new primary may accept a partial resynchronization. That is unsafe here:
        // keys are also read with DUMP, ahead of the stream, so Quorate may have writes that the failover
        // has lost.
        if (id !== this.replicationId) throw new HistoryLost(this.name, failoverCause);
        if (status === '+CONTINUE') return input;
        throw new HistoryLost(
          this.name,
          'was disconnected for longer than its repl-backlog-size covers',
        );
      }
      problem = reply.slice(1);
      await setTimeout(attempt * 200, undefined, { ref: false });
    }
    throw new HistoryLost(this.name, `is down or has failed over (${problem})`);
  }

  /** Opens a connection, and returns the server's reply to PSYNC. */
  private async requestStream(offset: string): Promise<{ input: ByteInput; reply: string }> {
    const input = new ByteInput(readChunks(this.openSocket()));
    const ask = (...words: string[]): Promise<string> => {
      this.send(...words);
      return readNonEmptyLine(input);
    };
    const { username, password } = this.server;
    if (password !== undefined) {
      const reply = await ask('AUTH', ...(username === undefined ? [] : [username]), password);
      if (reply.startsWith('-WRONGPASS')) throw new Error(reply.slice(1));
    }
    const reply = await ask('REPLCONF', 'capa', 'eof', 'capa', 'psync2');
    if (reply.startsWith('-')) return { input, reply };
    // Valkey sends expiring fields only to a replica that announces this version. Redis rejects the option.
    await ask('REPLCONF', 'version', '9.0.0');
    return { input, reply: await ask(this.psyncCommand, this.replicationId, offset) };
  }

  private openSocket(): Socket {
    const { host, port, isEncrypted, tls, timeoutMs } = this.server;
    this.socket?.destroy();
    this.isStreaming = false;
    const target = { host, port, lookup: lookupServer };
    const socket = isEncrypted
      ? connectTls({ ...target, ...(isIP(host) === 0 && { servername: host }), ...tls })
      : connect(target);
    let [bytesRead, silentMs] = [0, 0];
    const timer = setInterval(() => {
      silentMs = socket.bytesRead === bytesRead ? silentMs + tickMs : 0;
      bytesRead = socket.bytesRead;
      if (silentMs >= (bytesRead === 0 ? timeoutMs : silenceMsMax))
        socket.destroy(new Error(`nothing arrived for ${silentMs / 1000} s`));
      else if (this.isStreaming) this.send('REPLCONF', 'ACK', String(this.appliedOffset));
    }, tickMs);
    socket.once('close', () => clearInterval(timer));
    return (this.socket = socket);
  }

  private send(...words: readonly string[]): void {
    this.socket?.write(`*${words.length}\r\n`);
    this.socket?.write(encodeBulkStrings(words.map((word) => Buffer.from(word))));
  }
}

/** Adds the remedy to the error with which a server has answered REPLCONF or PSYNC. */
function explainRefusal(error: string): string {
  if (/^(NOMASTERLINK|LOADING|BUSY)/.test(error)) return `${error}: try again when it is ready`;
  // Redis repeats the arguments of an unknown command, which say nothing here.
  return (
    `${error.replace(/, with args beginning with.*/, '')}: --follow needs PSYNC and REPLCONF. ` +
    'If PSYNC has another name, give it with --psync-command. If it is forbidden, add --notifications'
  );
}

/** Returns the replication id and the offset of a snapshot, which precede its first key. */
async function readPosition(descriptor: number): Promise<readonly string[]> {
  const properties = new Map<string, string>();
  const onProperty = (name: string, value: string): void => {
    if (name === 'repl-id' || name === 'repl-offset') properties.set(name, value);
  };
  const keys = readSnapshotKeys({ name: 'its header', descriptor }, 'opening', { onProperty });
  await keys.next();
  await keys.return(undefined);
  const [id, offset] = [properties.get('repl-id'), properties.get('repl-offset')];
  if (id !== undefined && offset !== undefined) return [id, offset];
  throw new Error('it does not state its replication offset: follow it with --notifications');
}

async function* readChunks(socket: Socket): AsyncGenerator<Buffer> {
  yield* socket;
  throw new Error('the server has closed the connection');
}

/** While a server prepares a snapshot, it sends empty lines to keep the connection alive. */
async function readNonEmptyLine(input: ByteInput): Promise<string> {
  let line = '';
  while (line === '') line = await input.readLine();
  return line;
}

/**
 * Yields the bytes of a snapshot. Its header announces either their number, or a random marker
 * that the server repeats after the last byte.
 */
async function* readSnapshot(header: string, input: ByteInput): AsyncGenerator<Buffer> {
  const [, length, marker] = /^\$(?:(\d+)|EOF:(.{40}))$/.exec(header) ?? [];
  if (length !== undefined)
    for (const end = input.position + Number(length); input.position < end;)
      yield await input.readAvailable(end - input.position);
  else if (marker !== undefined)
    // The server sends nothing after the marker until the replica acknowledges an offset.
    for (let tail = noBytes; tail.toString('latin1') !== marker;) {
      const bytes = Buffer.concat([tail, await input.readAvailable()]);
      yield bytes.subarray(0, -marker.length);
      tail = bytes.subarray(-marker.length);
    }
  else throw new Error(header.slice(1));
}
