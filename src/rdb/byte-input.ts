/**
 * Reads bytes from a sequence of chunks, such as a file or a socket. Memory is allocated only for
 * bytes that have arrived, so a damaged length field cannot cause a large allocation.
 */
import { KiB, noBytes } from '../runtime/bytes.js';
import type { Crc64 } from './crc64.js';
import { RdbError } from './format.js';

const lineBytesMax = 64 * KiB;

export class ByteInput {
  private readonly chunks: AsyncIterator<Buffer> | Iterator<Buffer>;
  private readonly checksum: Crc64 | undefined;
  private chunk = noBytes;
  /** The offset in `chunk` of the first unread byte. */
  private offset = 0;
  private bytesBeforeChunk = 0;

  /** If `checksum` is given, it is updated with the bytes that are read. */
  constructor(chunks: AsyncIterator<Buffer> | Iterator<Buffer>, checksum?: Crc64) {
    this.chunks = chunks;
    this.checksum = checksum;
  }

  /** The number of bytes that have been read. */
  get position(): number {
    return this.bytesBeforeChunk + this.offset;
  }

  /** Waits until a byte is available or the input ends. */
  async isAtEnd(): Promise<boolean> {
    while (this.offset === this.chunk.length) {
      this.updateChecksum();
      const next = await this.chunks.next();
      if (next.done === true) return true;
      this.chunk = next.value;
    }
    return false;
  }

  /** Adds all bytes that have been read to the checksum, which otherwise lags by up to one chunk. */
  updateChecksum(): void {
    this.checksum?.update(this.chunk.subarray(0, this.offset));
    this.bytesBeforeChunk += this.offset;
    this.chunk = this.chunk.subarray(this.offset);
    this.offset = 0;
  }

  /** Returns the next `length` bytes without reading them, or fewer if the input ends before. */
  async peek(length: number): Promise<Buffer> {
    if (this.offset + length > this.chunk.length) {
      this.updateChecksum();
      const parts = [this.chunk];
      for (let available = this.chunk.length; available < length;) {
        const next = await this.chunks.next();
        if (next.done === true) break;
        parts.push(next.value);
        available += next.value.length;
      }
      if (parts.length > 1) this.chunk = Buffer.concat(parts);
    }
    return this.chunk.subarray(this.offset, this.offset + length);
  }

  /** Skips bytes that `peek` has just returned. */
  skipPeeked(length: number): void {
    this.offset += length;
  }

  async readByte(): Promise<number> {
    if (this.offset === this.chunk.length) await this.requireUnreadByte(1);
    return this.chunk[this.offset++] ?? 0;
  }

  /** Reads exactly `length` bytes. The result may be a view of a chunk, which it then keeps in memory. */
  async readBytes(length: number): Promise<Buffer> {
    if (this.offset + length <= this.chunk.length) return this.take(length);
    const parts: Buffer[] = [];
    for (const end = this.position + length; this.position < end;)
      parts.push(await this.readAvailable(end - this.position));
    return Buffer.concat(parts);
  }

  /** Reads at least one byte, and at most `lengthMax`. */
  async readAvailable(lengthMax = Infinity): Promise<Buffer> {
    await this.requireUnreadByte(lengthMax);
    return this.take(Math.min(lengthMax, this.chunk.length - this.offset));
  }

  async skip(length: number): Promise<void> {
    for (const end = this.position + length; this.position < end;)
      await this.readAvailable(end - this.position);
  }

  /** Reads a line of the Redis protocol, and returns it without its line ending. */
  async readLine(): Promise<string> {
    for (let line = ''; line.length <= lineBytesMax;) {
      if (this.offset === this.chunk.length) await this.requireUnreadByte(1);
      const { chunk, offset } = this;
      this.offset = chunk.indexOf(0x0a, offset) + 1 || chunk.length;
      line += chunk.toString('latin1', offset, this.offset);
      if (line.endsWith('\n')) return line.trimEnd();
    }
    throw new RdbError(`a line is longer than ${lineBytesMax} bytes`);
  }

  private take(length: number): Buffer {
    this.offset += length;
    return this.chunk.subarray(this.offset - length, this.offset);
  }

  private async requireUnreadByte(expectedBytes: number): Promise<void> {
    if (!(await this.isAtEnd())) return;
    const rest = expectedBytes > 1 ? `, although ${expectedBytes} more bytes must follow` : '';
    throw new RdbError(`the data is truncated: it ends in the middle${rest}`);
  }
}
