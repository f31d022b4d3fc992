/**
 * Buffers the body of a streaming request and splits it into length-prefixed gRPC messages. Chunks
 * are copied, so tiny frames use no more memory than their content.
 */
import { noBytes } from '../../../runtime/bytes.js';
import { framePrefixBytes } from '../../../wire/grpc-frame.js';

export class MessageQueue {
  private buffer = noBytes;
  private readOffset = 0;
  private writeOffset = 0;

  get bytes(): number {
    return this.writeOffset - this.readOffset;
  }

  /** The length of the next message, or 0 while its length prefix is incomplete. */
  get nextMessageBytes(): number {
    return this.bytes < framePrefixBytes ? 0 : this.buffer.readUInt32BE(this.readOffset + 1);
  }

  get isNextCompressed(): boolean {
    return this.buffer[this.readOffset] === 1;
  }

  push(chunk: Buffer): void {
    if (this.writeOffset + chunk.length > this.buffer.length)
      this.moveToBuffer(Buffer.allocUnsafe(2 * (this.bytes + chunk.length)));
    this.buffer.set(chunk, this.writeOffset);
    this.writeOffset += chunk.length;
  }

  /**
   * Removes and returns the next message if it is complete. The returned bytes are never
   * overwritten.
   */
  takeMessage(): Buffer | undefined {
    const from = this.readOffset + framePrefixBytes;
    const to = from + this.nextMessageBytes;
    if (to > this.writeOffset) return undefined;
    const message = this.buffer.subarray(from, to);
    this.readOffset = to;
    if (this.bytes === 0) this.clear();
    return message;
  }

  /** Removes and returns everything, including the length prefixes. */
  takeAll(): Buffer {
    const body = this.buffer.subarray(this.readOffset, this.writeOffset);
    this.clear();
    return body;
  }

  clear(): void {
    this.moveToBuffer(noBytes);
  }

  private moveToBuffer(buffer: Buffer): void {
    this.writeOffset = this.buffer.copy(buffer, 0, this.readOffset, this.writeOffset);
    this.readOffset = 0;
    this.buffer = buffer;
  }
}
