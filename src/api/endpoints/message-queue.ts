/**
 * Buffers the body of a streaming request and splits it into length-prefixed gRPC messages. Chunks
 * are copied, so tiny frames use no more memory than their content.
 */
import { framePrefixBytes } from '../../wire/grpc-frame.js';

const emptyBuffer = Buffer.alloc(0);

export class MessageQueue {
  private buffer = emptyBuffer;
  private start = 0;
  private end = 0;

  get bytes(): number {
    return this.end - this.start;
  }

  /** The length of the next message, or 0 while its length prefix is incomplete. */
  get nextMessageBytes(): number {
    return this.bytes < framePrefixBytes ? 0 : this.buffer.readUInt32BE(this.start + 1);
  }

  push(chunk: Buffer): void {
    if (this.end + chunk.length > this.buffer.length)
      this.moveTo(Buffer.allocUnsafe(2 * (this.bytes + chunk.length)));
    this.buffer.set(chunk, this.end);
    this.end += chunk.length;
  }

  /**
   * Removes and returns the next message if it is complete. The returned bytes are never
   * overwritten.
   */
  takeMessage(): Buffer | undefined {
    const from = this.start + framePrefixBytes;
    const to = from + this.nextMessageBytes;
    if (to > this.end) return undefined;
    const message = this.buffer.subarray(from, to);
    this.start = to;
    if (this.bytes === 0) this.clear();
    return message;
  }

  clear(): void {
    this.moveTo(emptyBuffer);
  }

  private moveTo(buffer: Buffer<ArrayBuffer>): void {
    this.end = this.buffer.copy(buffer, 0, this.start, this.end);
    this.start = 0;
    this.buffer = buffer;
  }
}
