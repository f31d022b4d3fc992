/** Collects the bytes of a reply in blocks, so that its small parts need no buffer of their own. */
import { KiB } from '../../runtime/bytes.js';

/** The first block is small, because most replies are. */
const blockBytesMin = 64;
/** The spare room of each further block doubles up to this size. */
const blockBytesMax = 64 * KiB;
/** A larger value is copied only once, by `finish`. */
const copiedBytesMax = KiB;
const carriageReturn = 0x0d;
const newline = 0x0a;
/** The headers of short strings are formatted only once. */
const bulkHeaders = Array.from({ length: 256 }, (_, length) => `$${length}`);

export class ReplyWriter {
  private readonly parts: Uint8Array[] = [];
  private block: Buffer;
  /** The bytes [start, end) of `block` are written, but not yet in `parts`. */
  private start = 0;
  private end = 0;
  /** The total size of `parts`. */
  private partsBytes = 0;

  /** If `expectedBytes` is enough for all that is written, no byte is copied twice. */
  constructor(expectedBytes = blockBytesMin) {
    this.block = Buffer.allocUnsafe(expectedBytes);
  }

  get byteLength(): number {
    return this.partsBytes + this.end - this.start;
  }

  /** Writes ASCII text and a line ending. */
  writeLine(text: string): void {
    this.reserve(text.length + 2);
    const { block } = this;
    for (let n = 0; n < text.length; n++) block[this.end++] = text.charCodeAt(n);
    block[this.end++] = carriageReturn;
    block[this.end++] = newline;
  }

  writeBulk(bytes: Uint8Array): void {
    this.writeLine(bulkHeaders[bytes.length] ?? `$${bytes.length}`);
    this.writeBytes(bytes);
    this.writeLine('');
  }

  writeBytes(bytes: Uint8Array): void {
    if (bytes.length > copiedBytesMax && this.end + bytes.length > this.block.length) {
      this.parts.push(this.takeWritten(), bytes);
      this.partsBytes += bytes.length;
      return;
    }
    this.reserve(bytes.length);
    this.block.set(bytes, this.end);
    this.end += bytes.length;
  }

  finish(): Buffer {
    const last = this.takeWritten();
    return this.parts.length === 0 ? last : Buffer.concat([...this.parts, last]);
  }

  /** Works like `finish`, but leaves it to the caller to join the parts. */
  listParts(): readonly Uint8Array[] {
    return [...this.parts, this.takeWritten()];
  }

  private reserve(bytes: number): void {
    if (this.end + bytes <= this.block.length) return;
    this.parts.push(this.takeWritten());
    this.block = Buffer.allocUnsafe(bytes + Math.min(2 * this.block.length, blockBytesMax));
    this.start = this.end = 0;
  }

  private takeWritten(): Buffer {
    const written = this.block.subarray(this.start, this.end);
    this.partsBytes += written.length;
    this.start = this.end;
    return written;
  }
}
