/** The packed encoding of small collections: each element is a LEB128 length, then its bytes. */
import { asBuffer } from '../../runtime/bytes.js';

export class PackedWriter {
  /** The elements and scores, which are copied only once their total size is known. */
  private readonly pieces: (Uint8Array | number)[] = [];
  private byteLength = 0;

  writeElement(bytes: Uint8Array): void {
    this.pieces.push(bytes);
    this.byteLength += packedBytes(bytes);
  }

  writeScore(value: number): void {
    this.pieces.push(value);
    this.byteLength += 8;
  }

  finish(): Buffer {
    const packed = Buffer.allocUnsafe(this.byteLength);
    let offset = 0;
    for (const piece of this.pieces) {
      if (typeof piece === 'number') {
        offset = packed.writeDoubleBE(piece, offset);
        continue;
      }
      let left = piece.length;
      for (; left > 127; left = Math.floor(left / 128)) packed[offset++] = (left % 128) + 128;
      packed[offset++] = left;
      packed.set(piece, offset);
      offset += piece.length;
    }
    return packed;
  }
}

/** Reads a packed collection. Throws RangeError if the input ends in the middle of an element. */
export class PackedReader {
  private offset = 0;
  private readonly bytes: Buffer;

  constructor(bytes: Uint8Array) {
    this.bytes = asBuffer(bytes);
  }

  get isDone(): boolean {
    return this.offset === this.bytes.byteLength;
  }

  /** Returns the next element, which aliases the input buffer. */
  readElement(): Buffer {
    let length = 0;
    for (let factor = 1; ; factor *= 128) {
      const byte = this.bytes.readUInt8(this.offset++);
      length += (byte % 128) * factor;
      if (byte < 128) break;
    }
    const end = this.offset + length;
    if (end > this.bytes.byteLength)
      throw new RangeError(
        `an element of ${length} bytes, ${this.bytes.byteLength - this.offset} left`,
      );
    const element = this.bytes.subarray(this.offset, end);
    this.offset = end;
    return element;
  }

  readScore(): number {
    const value = this.bytes.readDoubleBE(this.offset);
    this.offset += 8;
    return value;
  }
}

/** Returns the encoded size of an element, including its length prefix. */
export function packedBytes({ byteLength }: Uint8Array): number {
  let bytes = byteLength + 1;
  for (let left = byteLength; left > 127; left = Math.floor(left / 128)) bytes++;
  return bytes;
}
