/**
 * Carries RPCs inside a peer connection, multiplexed by id. Requests travel from the node that opened the
 * connection, behind its Raft messages and in the same socket write. Replies return on the same socket, so
 * they never delay a heartbeat.
 *
 * Invariant: unlike a Raft message, a record is never dropped. It arrives in order, or both ends see the
 * channel close.
 *
 * - record: kind u8, id u32, method u8, timeout in ms u32, body length u32, body
 */
import type { NodeId } from '../../raft/index.js';
import { ByteReader, MiB, noBytes } from '../runtime/bytes.js';
import { FrameKind, FrameWriter } from './frame.js';
import { decodeOrReject, MalformedMessage } from './message-codec.js';

export const RecordKind = {
  request: 0,
  reply: 1,
  /** The body is an ErrorDetail. */
  error: 2,
  /** The serving node is stopping, and asks for no new requests. */
  goAway: 3,
  /** The answer to `goAway`, sent once the calling node has all its replies. */
  drained: 4,
} as const;
export type RecordKind = (typeof RecordKind)[keyof typeof RecordKind];

/** Marks the reply of a node whose event loop is busy. */
export const busyFlag = 1;

export interface CallRecord {
  readonly kind: RecordKind;
  /** Matches a reply to its request. An id is used again once its reply has arrived. */
  readonly id: number;
  /** The code of a request's RPC method. A reply or error has `busyFlag` or 0 here. */
  readonly method: number;
  /** The time until a request's deadline, or 0 in other records. */
  readonly timeoutMs: number;
  readonly body: Uint8Array;
}

export function createControlRecord(kind: RecordKind): CallRecord {
  return { kind, id: 0, method: 0, timeoutMs: 0, body: noBytes };
}

/** The code at one end of a channel. Its methods must not throw. */
export interface ChannelHandler {
  onRecord(record: CallRecord): void;
  /** Called when queued records with this many body bytes have left the process. */
  onSent?(bodyBytes: number): void;
  /** Called once when the connection is lost. Records that were queued may or may not have arrived. */
  onClose(): void;
}

/** Creates the handlers of new channels. */
export interface CallHandlers {
  /** Called when this node has connected to `node`, and can send it requests. */
  onOutgoing(node: NodeId, channel: CallChannel): ChannelHandler;
  /** Called when a peer has connected, and may send requests. */
  onIncoming(channel: CallChannel): ChannelHandler;
}

/** The connection under a channel. */
export interface ChannelSocket {
  /** Writes a frame, and calls `onSent` when it has left the process. */
  write(frame: Buffer, onSent: () => void): void;
  /** Writes a frame in two parts, which saves the copy of a large reply. Only the serving end has it. */
  writeParts?(head: Buffer, tail: Uint8Array, onSent: () => void): void;
  /** Arranges a call of `CallChannel.flush` after the current synchronous code. */
  scheduleFlush(): void;
  /** True if the calling node has presented a node's certificate. Only the serving end sets it. */
  readonly isAuthenticated?: boolean;
  /** The wall-clock time at which the caller's certificate expires, which ends the connection. */
  readonly expiresAtMs?: number | undefined;
}

/** A frame of this size is sent at once, so that many large replies cannot exceed the frame size limit. */
const flushThresholdBytes = MiB;

export class CallChannel {
  /** The body bytes of the records that are queued or still in the socket's buffer. */
  unsentBytes = 0;
  private isClosed = false;
  private frameBodyBytes = 0;
  private readonly frame = new FrameWriter();
  readonly socket: ChannelSocket;
  private readonly handler: ChannelHandler;

  constructor(socket: ChannelSocket, createHandler: (channel: CallChannel) => ChannelHandler) {
    this.socket = socket;
    this.handler = createHandler(this);
  }

  get hasQueuedRecords(): boolean {
    return !this.frame.isEmpty;
  }

  /** Adds a record to the next frame. The caller decides when that is sent, with `scheduleFlush`. */
  queue({ kind, id, method, timeoutMs, body }: CallRecord): void {
    if (this.isClosed) return;
    const { frame } = this;
    if (frame.isEmpty) frame.begin(FrameKind.calls);
    frame.payload.u8(kind);
    frame.payload.u32(id);
    frame.payload.u8(method);
    frame.payload.u32(timeoutMs);
    frame.payload.u32(body.length);
    this.frameBodyBytes += body.length;
    this.unsentBytes += body.length;
    if (body.length >= flushThresholdBytes && this.socket.writeParts !== undefined) {
      this.socket.writeParts(frame.end(body), body, this.takeSentCallback());
      return;
    }
    frame.payload.raw(body);
    if (frame.size >= flushThresholdBytes) this.flush();
  }

  scheduleFlush(): void {
    this.socket.scheduleFlush();
  }

  /** Writes the queued records as one frame. */
  flush(): void {
    if (this.frame.isEmpty || this.isClosed) return;
    this.socket.write(this.frame.end(), this.takeSentCallback());
  }

  private takeSentCallback(): () => void {
    const bytes = this.frameBodyBytes;
    this.frameBodyBytes = 0;
    return () => {
      this.unsentBytes -= bytes;
      this.handler.onSent?.(bytes);
    };
  }

  /** Passes on the records of a received frame. Throws MalformedMessage. */
  onFrame(body: Buffer): void {
    const records = decodeOrReject('calls', () => decodeRecords(body));
    for (const record of records) if (!this.isClosed) this.handler.onRecord(record);
  }

  /** Called by the connection when it is lost. */
  close(): void {
    if (this.isClosed) return;
    this.isClosed = true;
    this.handler.onClose();
  }
}

function decodeRecords(bytes: Buffer): readonly CallRecord[] {
  const reader = new ByteReader(bytes);
  const records: CallRecord[] = [];
  while (reader.remaining > 0) {
    const kind = reader.u8();
    if (kind > RecordKind.drained) throw new MalformedMessage(`unknown kind of record ${kind}`);
    records.push({
      kind: kind as RecordKind,
      id: reader.u32(),
      method: reader.u8(),
      timeoutMs: reader.u32(),
      body: reader.lengthPrefixed(),
    });
  }
  return records;
}
