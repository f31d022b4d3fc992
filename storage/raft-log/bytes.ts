/**
 * Little-endian binary writer and reader for the Raft log. 64-bit fields are handled as two 32-bit halves,
 * because terms and indexes are safe integers and a BigInt costs an allocation.
 */
import { joinUint64 } from '../uint64.js';

const twoToThe32 = 0x1_0000_0000;

/** A growable write buffer, which is reused between writes. */
export class ByteSink {
  private bytes: Buffer;
  private view: DataView;
  private usedBytes = 0;

  /** `capacity` is the initial size in bytes. The buffer doubles as needed. */
  constructor(capacity: number) {
    this.bytes = Buffer.allocUnsafeSlow(capacity);
    this.view = createDataView(this.bytes);
  }

  get length(): number {
    return this.usedBytes;
  }

  /** Returns the bytes written so far. They are valid until the next write or `clear`. */
  written(): Buffer {
    return this.bytes.subarray(0, this.usedBytes);
  }

  /** Empties the buffer, and shrinks it to `keepMax` if a large write has grown it beyond that. */
  clear(keepMax: number): void {
    this.usedBytes = 0;
    if (this.bytes.length > keepMax) {
      this.bytes = Buffer.allocUnsafeSlow(keepMax);
      this.view = createDataView(this.bytes);
    }
  }

  /** Leaves `count` bytes to be filled in by the `set` methods. */
  skip(count: number): void {
    this.reserve(count);
    this.usedBytes += count;
  }

  writeZeros(count: number): void {
    this.skip(count);
    this.bytes.fill(0, this.usedBytes - count, this.usedBytes);
  }

  u8(value: number): void {
    this.reserve(1);
    this.view.setUint8(this.usedBytes, value);
    this.usedBytes += 1;
  }

  u32(value: number): void {
    this.reserve(4);
    this.setU32(this.usedBytes, value);
    this.usedBytes += 4;
  }

  /** Writes a non-negative safe integer in eight bytes. */
  u64(value: number): void {
    this.reserve(8);
    this.setU64(this.usedBytes, value);
    this.usedBytes += 8;
  }

  writeBytes(bytes: Uint8Array): void {
    this.reserve(bytes.length);
    this.bytes.set(bytes, this.usedBytes);
    this.usedBytes += bytes.length;
  }

  setU8(at: number, value: number): void {
    this.view.setUint8(at, value);
  }

  setU32(at: number, value: number): void {
    if (!(value >= 0 && value < twoToThe32)) throw new RangeError(`not 32 bits: ${value}`);
    this.view.setUint32(at, value, true);
  }

  setU64(at: number, value: number): void {
    if (!(Number.isSafeInteger(value) && value >= 0)) throw new RangeError(`not safe: ${value}`);
    this.view.setUint32(at, value % twoToThe32, true);
    this.view.setUint32(at + 4, Math.floor(value / twoToThe32), true);
  }

  private reserve(count: number): void {
    if (this.usedBytes + count <= this.bytes.length) return;
    const grown = Buffer.allocUnsafeSlow(Math.max(this.bytes.length * 2, this.usedBytes + count));
    grown.set(this.bytes.subarray(0, this.usedBytes));
    this.bytes = grown;
    this.view = createDataView(grown);
  }
}

/** Reads values from a buffer. Throws RangeError past the end and for an unsafe integer. */
export class ByteSource {
  private readonly bytes: Buffer;
  private position = 0;

  constructor(bytes: Buffer) {
    this.bytes = bytes;
  }

  get remainingBytes(): number {
    return this.bytes.length - this.position;
  }

  u8(): number {
    const value = this.bytes.readUInt8(this.position);
    this.position += 1;
    return value;
  }

  u32(): number {
    const value = this.bytes.readUInt32LE(this.position);
    this.position += 4;
    return value;
  }

  u64(): number {
    const low = this.u32();
    const value = joinUint64(this.u32(), low);
    if (!Number.isSafeInteger(value)) throw new RangeError(`not a safe integer: ${value}`);
    return value;
  }

  /** Returns the next `length` bytes without copying them. */
  readBytes(length: number): Buffer {
    if (length > this.remainingBytes)
      throw new RangeError(`${length} bytes wanted, ${this.remainingBytes} left`);
    const part = this.bytes.subarray(this.position, this.position + length);
    this.position += length;
    return part;
  }
}

function createDataView(bytes: Buffer): DataView {
  return new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
}
