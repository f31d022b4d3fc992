/**
 * Splits a connection's byte stream into HTTP/2 frames. A frame that lies within one chunk is
 * passed on without copying. A frame that spans chunks is assembled in a buffer of its announced
 * size, which is at most 16 KiB per connection.
 */
import {
  frameBytesMax,
  frameHeaderBytes,
  frameSizeError,
  preface,
  protocolError,
  streamIdMax,
  type FrameHeader,
} from './frames.js';

export type FrameHandler = (head: FrameHeader, payload: Buffer) => void;

export class FrameReader {
  private readonly onFrame: FrameHandler;
  private prefaceBytesRead = 0;
  /**
   * The buffer of an incomplete frame. It has the size of a frame header until the header is
   * complete, and then the size of the whole frame.
   */
  private partialFrame: Buffer | undefined;
  private partialFrameBytesRead = 0;

  constructor(onFrame: FrameHandler) {
    this.onFrame = onFrame;
  }

  /**
   * Parses a chunk and calls `onFrame` for each complete frame; payloads alias `chunk`. Throws
   * ConnectionError for a bad preface or an oversized frame, after which the reader is unusable.
   */
  push(chunk: Buffer): void {
    let at = this.readPreface(chunk);
    at = this.continuePartialFrame(chunk, at);
    // Build payloads with `Buffer.from`: `subarray` would look up these properties for every frame,
    // and take twice as long.
    const { buffer, byteOffset } = chunk;
    while (chunk.length - at >= frameHeaderBytes) {
      const head = readFrameHeader(chunk, at);
      const end = at + frameHeaderBytes + head.length;
      if (end > chunk.length) break;
      this.onFrame(head, Buffer.from(buffer, byteOffset + at + frameHeaderBytes, head.length));
      at = end;
    }
    if (at < chunk.length) this.bufferPartialFrame(chunk, at);
  }

  /** Consumes the rest of the connection preface, and returns the offset at which frames begin. */
  private readPreface(chunk: Buffer): number {
    let at = 0;
    while (this.prefaceBytesRead < preface.length && at < chunk.length) {
      if (chunk[at] !== preface[this.prefaceBytesRead]) {
        throw protocolError('this port speaks HTTP/2 only');
      }
      at += 1;
      this.prefaceBytesRead += 1;
    }
    return at;
  }

  private bufferPartialFrame(chunk: Buffer, at: number): void {
    const known = chunk.length - at >= frameHeaderBytes;
    const bytes = known ? frameHeaderBytes + readFrameHeader(chunk, at).length : frameHeaderBytes;
    this.partialFrame = Buffer.allocUnsafe(bytes);
    this.partialFrameBytesRead = chunk.copy(this.partialFrame, 0, at);
  }

  /**
   * Appends bytes to the incomplete frame, and delivers the frame once it is complete. Returns the
   * offset of the next frame.
   */
  private continuePartialFrame(chunk: Buffer, from: number): number {
    let at = from;
    while (this.partialFrame !== undefined && at < chunk.length) {
      const { partialFrame } = this;
      const taken = chunk.copy(partialFrame, this.partialFrameBytesRead, at);
      at += taken;
      this.partialFrameBytesRead += taken;
      if (this.partialFrameBytesRead < partialFrame.length) break;
      const head = readFrameHeader(partialFrame, 0);
      const bytes = frameHeaderBytes + head.length;
      if (partialFrame.length === bytes) {
        this.partialFrame = undefined;
        this.onFrame(head, partialFrame.subarray(frameHeaderBytes));
      } else {
        this.partialFrame = Buffer.allocUnsafe(bytes);
        partialFrame.copy(this.partialFrame);
      }
    }
    return at;
  }
}

function readFrameHeader(bytes: Buffer, at: number): FrameHeader {
  const length = bytes.readUIntBE(at, 3);
  if (length > frameBytesMax) {
    throw frameSizeError(`frame of ${length} bytes, the limit is ${frameBytesMax}`);
  }
  return {
    length,
    type: bytes[at + 3] ?? 0,
    flags: bytes[at + 4] ?? 0,
    streamId: bytes.readUInt32BE(at + 5) & streamIdMax,
  };
}
