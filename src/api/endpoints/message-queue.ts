/**
 * Buffers the body of a streaming request and splits it into length-prefixed gRPC messages. Chunks
 * are copied, so tiny frames use no more memory than their content.
 */
import { framePrefixBytes } from '../../wire/grpc-frame.js';

const nothing = Buffer.alloc(0);

export class MessageQueue {
  private buffer = nothing;
  private start = 0;
  private end = 0;

  get bytes(): number {
    return this.end - this.start;
  }

  /** The length of the next message, or 0 while its length prefix is incomplete. */
  get nextBytes(): number {
    return this.bytes < framePrefixBytes ? 0 : this.buffer.readUInt32BE(this.start + 1);
  }

  push(piece: Buffer): void {
    if (this.end + piece.length > this.buffer.length)
      this.moveTo(Buffer.allocUnsafe(2 * (this.bytes + piece.length)));
    this.buffer.set(piece, this.end);
    this.end += piece.length;
  }

  /**
   * Removes and returns the next message if it is complete. The returned bytes are never
   * overwritten.
   */
  take(): Buffer | undefined {
    const from = this.start + framePrefixBytes;
    const to = from + this.nextBytes;
    if (to > this.end) return undefined;
    const message = this.buffer.subarray(from, to);
    this.start = to;
    if (this.bytes === 0) this.clear();
    return message;
  }

  clear(): void {
    this.moveTo(nothing);
  }

  private moveTo(buffer: Buffer<ArrayBuffer>): void {
    this.end = this.buffer.copy(buffer, 0, this.start, this.end);
    this.start = 0;
    this.buffer = buffer;
  }
}
