/**
 * Buffers the body of a streaming request and splits it into length-prefixed gRPC messages. Chunks
 * are copied, so tiny frames use no more memory than their content. The node's budgets count only
 * content, so neither a large message nor the rest of the queue keeps a much larger buffer alive.
 */
import { copyBytes, KiB, noBytes } from '../../../runtime/bytes.js';
import { framePrefixBytes } from '../../../wire/grpc-frame.js';

/** A message up to this size shares its buffer with others, which saves a copy. */
const smallMessageBytesMax = 16 * KiB;
/** The buffer of a large message may have this much spare room, which holds the rest of its last frame. */
const spareBytesMax = 16 * KiB;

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
      this.moveToBuffer(Buffer.allocUnsafe(this.chooseCapacity(this.bytes + chunk.length)));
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
    const { buffer } = this;
    const message = buffer.subarray(from, to);
    const isLarge = message.length > smallMessageBytesMax;
    this.readOffset = to;
    if (this.bytes === 0) this.clear();
    else if (buffer.length > 4 * this.bytes + spareBytesMax)
      this.moveToBuffer(Buffer.allocUnsafe(this.bytes));
    return isLarge && buffer.length > message.length + spareBytesMax ? copyBytes(message) : message;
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

  /**
   * Doubles the buffer, but stops at the end of a large message. It never allocates the announced
   * length in advance, because the client may not send it.
   */
  private chooseCapacity(neededBytes: number): number {
    const fittingBytes = this.nextMessageBytes + spareBytesMax;
    const isCapped = this.nextMessageBytes > smallMessageBytesMax && neededBytes <= fittingBytes;
    return Math.min(2 * neededBytes, isCapped ? fittingBytes : Infinity);
  }

  private moveToBuffer(buffer: Buffer): void {
    this.writeOffset = this.buffer.copy(buffer, 0, this.readOffset, this.writeOffset);
    this.readOffset = 0;
    this.buffer = buffer;
  }
}
