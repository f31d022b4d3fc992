/**
 * Generates unary gRPC load over many keys, as a generated client does: one HTTP/2 stream for each
 * request, and no knowledge of the slot map. Quorate and etcd get the same load.
 *
 * The generator shares its cores with the nodes, so it writes HTTP/2 frames directly (RFC 9113).
 * It encodes a request once, and then replaces only the stream id, the key and the value. It skips
 * response headers: both stores send a reply message if and only if the call has succeeded.
 */
import { connect, type Socket } from 'node:net';
import { defaultLimits } from '../../../src/config/limits.js';
import { buildKey, deriveValue, writeKey, type KeySource } from './key-space.js';
import { LoadRecorder, type LoadStats } from './load-stats.js';
import type { CallRecorder, OpenLoopConnection } from './open-loop.js';

export interface UnaryRequests {
  readonly operation: 'put' | 'get';
  /** The gRPC path, as /package.Service/Method. */
  readonly path: string;
  /** Encodes the protobuf body of a request. A get ignores the value. */
  readonly encodeRequest: (key: Uint8Array, value: Uint8Array) => Uint8Array;
  readonly nextKey: KeySource;
  /** Replaces the keys of key-space.ts with others of the same length. */
  readonly writeKey?: typeof writeKey;
  /** The deadline that each request carries, if any. */
  readonly timeoutMs?: number;
}

export interface UnaryLoad extends UnaryRequests {
  /** Plaintext addresses as host:port. Connections are assigned to them round-robin. */
  readonly addresses: readonly string[];
  readonly connections: number;
  /** Requests in flight on each connection, at most `streamsMax`. */
  readonly streams: number;
}

/**
 * The closed loop ignores HTTP/2 flow control. That is safe, because this many requests never exhaust a
 * server's window.
 */
const streamsMax = 32;
/** A connection that is silent for this long fails the load. */
const silenceTimeoutMs = 60_000;

const connectionPreface = Buffer.from('PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n');
const frameHeaderBytes = 9;
const streamIdOffset = 5;
const frameTypes = { data: 0, headers: 1, reset: 3, settings: 4, ping: 6, goAway: 7, window: 8 };
const frameFlags = { endStream: 1, acknowledge: 1, endHeaders: 4 };
const initialWindowBytes = 65_535;
/** Raises the connection's receive window from its initial size to the maximum, 2 GiB. */
const windowIncrementBytes = 2 ** 31 - 1 - initialWindowBytes;
/** The HPACK index of the newest entry in the dynamic table (RFC 7541, section 2.3.3). */
const firstDynamicIndex = 62;

function encodeFrame(type: number, flags: number, payload: Uint8Array = Buffer.of()): Buffer {
  const header = Buffer.alloc(frameHeaderBytes);
  header.writeUIntBE(payload.length, 0, 3);
  header.set([type, flags], 3);
  return Buffer.concat([header, payload]);
}

/** Adds the gRPC message prefix: the compression flag (off) and the length. */
export function frameMessage(message: Uint8Array): Buffer {
  const framed = Buffer.alloc(5 + message.byteLength);
  framed.writeUInt32BE(message.byteLength, 1);
  framed.set(message, 5);
  return framed;
}

function encodeConnectionStart(): Buffer {
  const increment = Buffer.alloc(4);
  increment.writeUInt32BE(windowIncrementBytes);
  return Buffer.concat([
    connectionPreface,
    encodeFrame(frameTypes.settings, 0),
    encodeFrame(frameTypes.window, 0, increment),
  ]);
}

/** The HEADERS and DATA frames of a request, with the offsets of the parts that vary. */
class RequestTemplate {
  /** The size that counts toward flow control. */
  readonly messageBytes: number;
  private readonly frames: Buffer;
  private readonly dataOffset: number;
  private readonly keyOffset: number;
  private readonly writeKey: typeof writeKey;
  private readonly valueOffset: number | undefined;

  /** The first request of a connection adds its headers to the HPACK table for the later ones. */
  constructor(requests: UnaryRequests, isFirst: boolean) {
    const { operation, path, encodeRequest, timeoutMs } = requests;
    this.writeKey = requests.writeKey ?? writeKey;
    const fields = Object.entries({
      ':method': 'POST',
      ':scheme': 'http',
      ':path': path,
      ':authority': 'localhost',
      'content-type': 'application/grpc',
      te: 'trailers',
      ...(timeoutMs !== undefined && { 'grpc-timeout': `${timeoutMs}m` }),
    });
    const block = fields.flatMap((field, n) =>
      isFirst
        ? [0x40, ...field.flatMap((text) => [text.length, ...Buffer.from(text)])]
        : [0x80 | (firstDynamicIndex + fields.length - 1 - n)],
    );
    const headers = encodeFrame(frameTypes.headers, frameFlags.endHeaders, Buffer.from(block));
    const [key, value] = [buildKey(0), deriveValue(0)];
    const message = frameMessage(encodeRequest(key, value));
    const data = encodeFrame(frameTypes.data, frameFlags.endStream, message);
    this.frames = Buffer.concat([headers, data]);
    this.messageBytes = message.length;
    this.dataOffset = headers.length;
    this.keyOffset = this.frames.indexOf(key);
    this.valueOffset = operation === 'put' ? this.frames.indexOf(value) : undefined;
  }

  encode(streamId: number, keyNumber: number): Buffer {
    const frames = Buffer.from(this.frames);
    frames.writeUInt32BE(streamId, streamIdOffset);
    frames.writeUInt32BE(streamId, this.dataOffset + streamIdOffset);
    this.writeKey(keyNumber, frames, this.keyOffset);
    if (this.valueOffset !== undefined) frames.set(deriveValue(keyNumber), this.valueOffset);
    return frames;
  }
}

interface PendingCall {
  readonly keyNumber: number;
  readonly sentMs: number;
  reply: Buffer | undefined;
}

/** The state that all connections of a load share. */
interface LoadContext {
  readonly load: UnaryRequests;
  /** The requests in flight in a closed loop, or undefined for an open loop. */
  readonly streams: number | undefined;
  readonly firstRequest: RequestTemplate;
  readonly laterRequest: RequestTemplate;
  readonly recorder: CallRecorder;
}

function createContext(load: UnaryRequests, recorder: CallRecorder, streams?: number): LoadContext {
  const firstRequest = new RequestTemplate(load, true);
  return { load, streams, firstRequest, laterRequest: new RequestTemplate(load, false), recorder };
}

/** One connection of a load. In a closed loop, each reply starts the next request. */
class LoadConnection implements OpenLoopConnection {
  private readonly calls = new Map<number, PendingCall>();
  private readonly context: LoadContext;
  private readonly socket: Socket;
  private outgoing: Buffer[] = [encodeConnectionStart()];
  private incompleteFrame: Buffer = Buffer.of();
  private nextStreamId = 1;
  private sendWindowBytes = initialWindowBytes;

  constructor(context: LoadContext, address: string) {
    this.context = context;
    const { hostname, port } = new URL(`http://${address}`);
    this.socket = connect({ host: hostname, port: Number(port), noDelay: true });
  }

  /**
   * Resolves when the keys have run out and every call is answered. The latency of the first
   * requests includes the wait until the server accepts the connection.
   */
  run(): Promise<void> {
    const { socket, calls } = this;
    return new Promise((resolve, reject) => {
      socket.setTimeout(silenceTimeoutMs, () => {
        socket.destroy(new Error(`no reply for ${silenceTimeoutMs} ms`));
      });
      socket.on('error', reject);
      socket.on('close', () => {
        if (calls.size === 0) resolve();
        else reject(new Error(`the server closed a connection with ${calls.size} open calls`));
      });
      socket.on('data', (chunk: Buffer) => {
        this.readFrames(chunk);
        this.flushFrames();
      });
      for (let n = 0; n < (this.context.streams ?? 0); n++) this.startCall();
      this.flushFrames();
    });
  }

  get pendingCount(): number {
    return this.calls.size;
  }

  get freeCount(): number {
    if (this.isClosed) return 0;
    const fitting = Math.floor(this.sendWindowBytes / this.context.laterRequest.messageBytes);
    return Math.min(fitting, defaultLimits.streamsMax - this.calls.size);
  }

  get isClosed(): boolean {
    return this.socket.destroyed;
  }

  send(startTimesMs: readonly number[]): void {
    for (const startMs of startTimesMs) this.startCall(startMs);
    this.flushFrames();
  }

  failCalls(): void {
    for (const { sentMs } of this.calls.values()) this.context.recorder.recordFailure(sentMs);
    this.calls.clear();
  }

  close(): void {
    this.socket.destroy();
  }

  private startCall(sentMs = performance.now()): void {
    const { load, firstRequest, laterRequest } = this.context;
    const keyNumber = load.nextKey();
    if (keyNumber === undefined) return;
    const streamId = this.nextStreamId;
    this.nextStreamId += 2;
    this.sendWindowBytes -= laterRequest.messageBytes;
    this.calls.set(streamId, { keyNumber, sentMs, reply: undefined });
    this.outgoing.push((streamId === 1 ? firstRequest : laterRequest).encode(streamId, keyNumber));
  }

  private flushFrames(): void {
    const { outgoing, socket } = this;
    const [first] = outgoing;
    if (this.calls.size === 0 && this.context.streams !== undefined) socket.destroy();
    else if (first !== undefined)
      socket.write(outgoing.length === 1 ? first : Buffer.concat(outgoing));
    this.outgoing = [];
  }

  private readFrames(chunk: Buffer): void {
    const { incompleteFrame } = this;
    const bytes = incompleteFrame.length === 0 ? chunk : Buffer.concat([incompleteFrame, chunk]);
    let start = 0;
    while (start + frameHeaderBytes <= bytes.length) {
      const end = start + frameHeaderBytes + bytes.readUIntBE(start, 3);
      if (end > bytes.length) break;
      this.handleFrame(bytes, start, end);
      start = end;
    }
    this.incompleteFrame = bytes.subarray(start);
  }

  private handleFrame(bytes: Buffer, start: number, end: number): void {
    const type = bytes.readUInt8(start + 3);
    const flags = bytes.readUInt8(start + 4);
    const streamId = bytes.readUInt32BE(start + streamIdOffset);
    const call = this.calls.get(streamId);
    if (call !== undefined) {
      if (type === frameTypes.data) {
        const payload = bytes.subarray(start + frameHeaderBytes, end);
        call.reply = call.reply === undefined ? payload : Buffer.concat([call.reply, payload]);
      } else if (type === frameTypes.reset)
        this.finishCall(streamId, { ...call, reply: undefined });
      else if (type === frameTypes.headers && flags & frameFlags.endStream)
        this.finishCall(streamId, call);
    } else if (type === frameTypes.window && streamId === 0) {
      this.sendWindowBytes += bytes.readUInt32BE(start + frameHeaderBytes);
    } else if (type === frameTypes.goAway) {
      this.socket.destroy(new Error('the server sent GOAWAY'));
    } else if (type === frameTypes.settings && flags === 0) {
      this.outgoing.push(encodeFrame(type, frameFlags.acknowledge));
    } else if (type === frameTypes.ping && flags === 0) {
      const payload = bytes.subarray(start + frameHeaderBytes, end);
      this.outgoing.push(encodeFrame(type, frameFlags.acknowledge, payload));
    }
  }

  private finishCall(streamId: number, { keyNumber, sentMs, reply }: PendingCall): void {
    const { load, recorder } = this.context;
    if (reply === undefined) recorder.recordFailure(sentMs);
    else if (load.operation === 'put' || reply.includes(deriveValue(keyNumber)))
      recorder.recordSuccess(sentMs);
    else {
      const key = buildKey(keyNumber);
      load.writeKey?.(keyNumber, key, 0);
      this.socket.destroy(new Error(`a get of ${key.toString()} lacks its value`));
      return;
    }
    this.calls.delete(streamId);
    if (this.context.streams !== undefined) this.startCall();
  }
}

/** Opens a connection for an open loop. If the server closes it, its calls count as failures. */
export function openUnaryConnection(
  address: string,
  recorder: CallRecorder,
  requests: UnaryRequests,
): OpenLoopConnection {
  const connection = new LoadConnection(createContext(requests, recorder), address);
  connection.run().catch(() => connection.failCalls());
  return connection;
}

/** Runs the load. Rejects if a connection fails, or if a get returns a wrong value or none. */
export async function runUnaryLoad(load: UnaryLoad): Promise<LoadStats> {
  const { addresses, streams } = load;
  if (streams > streamsMax)
    throw new RangeError(`${streams} requests on one connection; the limit is ${streamsMax}`);
  const recorder = new LoadRecorder();
  const context = createContext(load, recorder, streams);
  const connections = Array.from(
    { length: load.connections },
    (_, n) => new LoadConnection(context, addresses[n % addresses.length] ?? ''),
  );
  try {
    await Promise.all(connections.map((connection) => connection.run()));
  } finally {
    for (const connection of connections) connection.close();
  }
  return recorder.summarize();
}
