/**
 * Length-prefixed framing for connections between nodes.
 *
 * - frame: payload length u32, CRC-32 of the payload u32, payload
 * - payload: kind u8, body
 *
 * TCP's own checksum is too weak for gigabytes of log, so a CRC mismatch closes the connection.
 *
 * A snapshot chunk ends with a CRC-32 of its other bytes, which worker threads compute and verify
 * (snapshot-stream.ts). The CRC of its frame is derived from that one, so that neither event loop
 * reads the chunk. Damage inside such a chunk is therefore detected when it is installed.
 */
import { crc32 } from 'node:zlib';
import { asBuffer, ByteWriter } from '../runtime/bytes.js';
import { combineCrc32 } from './crc-combine.js';
import { MalformedMessage } from './message-codec.js';

export const FrameKind = {
  hello: 0,
  messages: 1,
  ping: 2,
  pong: 3,
  snapshotHead: 4,
  snapshotChunk: 5,
  verdict: 6,
  /** Forwarded requests or their replies (call-channel.ts). */
  calls: 7,
  /** The sender's event loop has stalled. The frame has no body. */
  stallNotice: 8,
} as const;
export type FrameKind = (typeof FrameKind)[keyof typeof FrameKind];

const headerBytes = 8;
const crcBytes = 4;
/** For a smaller snapshot chunk, computing the frame's CRC is about as quick as deriving it. */
const derivedCrcBytesMin = 64 * 1024;
/** The maximum frame size. It must fit the largest entry (4 MiB by default, configurable up to 256 MiB). */
export const frameBytesMax = 320 * 1024 * 1024;
/**
 * The frame size limit before the handshake, and for replies (hellos, pongs and snapshot results). It bounds
 * the memory that an unidentified peer can make this node buffer.
 */
export const smallFrameBytesMax = 64 * 1024;

/** Builds one frame: call `begin`, write the body to `payload`, then call `end`. */
export class FrameWriter {
  readonly payload = new ByteWriter();
  private empty = true;

  get isEmpty(): boolean {
    return this.empty;
  }

  /** The current size of the frame in bytes, including its header. */
  get size(): number {
    return this.payload.size;
  }

  begin(kind: FrameKind): void {
    this.empty = false;
    this.payload.u32(0);
    this.payload.u32(0);
    this.payload.u8(kind);
  }

  /**
   * Fills in the length and checksum, and returns the finished frame. A `tail` counts as the end of
   * the payload but is not copied, so the caller must send it next.
   */
  end(tail?: Uint8Array): Buffer {
    const payload = this.payload.view(headerBytes);
    const crc = crc32(payload);
    this.payload.patchU32(0, payload.length + (tail?.length ?? 0));
    this.payload.patchU32(4, tail === undefined ? crc : crc32(tail, crc));
    this.empty = true;
    return this.payload.finish();
  }
}

/** Encodes a complete frame from its kind and body. */
export function encodeFrame(kind: FrameKind, body: Uint8Array): Buffer {
  const frame = Buffer.allocUnsafe(headerBytes + 1 + body.length);
  frame[headerBytes] = kind;
  frame.set(body, headerBytes + 1);
  frame.writeUInt32BE(1 + body.length, 0);
  frame.writeUInt32BE(crc32(frame.subarray(headerBytes)), 4);
  return frame;
}

/** Encodes the bytes that precede a snapshot chunk in its frame, so that the chunk need not be copied. */
export function encodeSnapshotChunkHead(chunk: Uint8Array): Buffer {
  const head = Buffer.allocUnsafe(headerBytes + 1);
  head.writeUInt32BE(1 + chunk.length, 0);
  head.writeUInt32BE(computeSnapshotFrameCrc(asBuffer(chunk)), 4);
  head[headerBytes] = FrameKind.snapshotChunk;
  return head;
}

const snapshotKindCrc = crc32(Buffer.of(FrameKind.snapshotChunk));

function computeSnapshotFrameCrc(chunk: Buffer): number {
  if (chunk.length === 0) return snapshotKindCrc;
  if (chunk.length < derivedCrcBytesMin) return crc32(chunk, snapshotKindCrc);
  const end = chunk.length - crcBytes;
  return crc32(chunk.subarray(end), combineCrc32(snapshotKindCrc, chunk.readUInt32BE(end), end));
}

export interface Frame {
  readonly kind: number;
  /** The payload after the kind byte. It aliases the receive buffer. */
  readonly body: Buffer;
}

/** Splits a byte stream into frames, regardless of how the bytes arrive. */
export class FrameParser {
  /** The maximum payload size. A change takes effect from the next frame on. */
  payloadBytesMax: number;
  /** The incomplete header or frame. It is filled as bytes arrive, so that no turn copies much. */
  private partial: Buffer | undefined;
  private filledBytes = 0;
  /** The number of bytes needed to continue parsing: first a header, then the whole frame. */
  private bytesNeeded = headerBytes;

  constructor(payloadBytesMax = frameBytesMax) {
    this.payloadBytesMax = payloadBytesMax;
  }

  /**
   * Adds received bytes and passes on each complete frame. Throws MalformedMessage for a bad checksum or
   * length.
   */
  push(chunk: Buffer, onFrame: (frame: Frame) => void): void {
    for (let at = 0; at < chunk.length;) {
      const bytes = this.partial ?? (at === 0 ? chunk : chunk.subarray(at));
      if (this.partial === undefined) at = chunk.length;
      else {
        const copied = chunk.copy(bytes, this.filledBytes, at);
        at += copied;
        this.filledBytes += copied;
        if (this.filledBytes < bytes.length) return;
      }
      this.partial = undefined;
      const used = this.parseFrames(bytes, onFrame);
      if (used === bytes.length) continue;
      this.partial = Buffer.allocUnsafe(this.bytesNeeded);
      this.filledBytes = bytes.copy(this.partial, 0, used);
    }
  }

  /**
   * Passes on all complete frames in `bytes`, updates `bytesNeeded`, and returns the number of bytes
   * consumed.
   */
  private parseFrames(bytes: Buffer, onFrame: (frame: Frame) => void): number {
    let at = 0;
    for (;;) {
      const left = bytes.length - at;
      this.bytesNeeded = headerBytes;
      if (left < headerBytes) return at;
      const length = bytes.readUInt32BE(at);
      if (length < 1 || length > this.payloadBytesMax)
        throw new MalformedMessage(`frame of ${length} bytes`);
      this.bytesNeeded = headerBytes + length;
      if (left < this.bytesNeeded) return at;
      const payload = bytes.subarray(at + headerBytes, at + this.bytesNeeded);
      const kind = payload[0] ?? 0;
      const body = payload.subarray(1);
      const crc = kind === FrameKind.snapshotChunk ? computeSnapshotFrameCrc(body) : crc32(payload);
      if (crc !== bytes.readUInt32BE(at + 4))
        throw new MalformedMessage('frame checksum does not match');
      at += this.bytesNeeded;
      onFrame({ kind, body });
    }
  }
}
