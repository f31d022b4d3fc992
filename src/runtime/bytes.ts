/**
 * Binary encoding of big-endian numbers and byte strings: a writer with a growing buffer, and a
 * reader that checks bounds.
 */

export const KiB = 1024;
export const MiB = 1024 * KiB;

/**
 * The initial buffer is small enough to come from Node's buffer pool, and most encodings are only a
 * few dozen bytes long.
 */
const initialBufferBytes = 128;

/** The empty byte string. It is shared, so never transfer it to another thread. */
export const noBytes: Buffer = Buffer.alloc(0);

/**
 * Returns the same bytes as a Buffer, without copying. Most inputs are already Buffers, and
 * creating a view costs 0.2 us.
 */
export function asBuffer(bytes: Uint8Array): Buffer {
  return bytes instanceof Buffer
    ? bytes
    : Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
}

/** Returns whether `bytes` has `prefix` at the offset `from`. A loop is faster than a native call for short prefixes. */
export function startsWith(bytes: Uint8Array, prefix: Uint8Array, from = 0): boolean {
  for (let at = 0; at < prefix.length; at++) if (bytes[from + at] !== prefix[at]) return false;
  return true;
}

/**
 * Returns bytes that are safe to retain. A small view of a large buffer, such as Node's pool, is
 * copied, because it would keep the whole buffer alive.
 */
export function copyIfShared(bytes: Uint8Array): Uint8Array {
  return bytes.buffer.byteLength <= 2 * bytes.length + initialBufferBytes
    ? bytes
    : copyBytes(bytes);
}

/**
 * Copies bytes into a separate allocation outside Node's buffer pool, so that the copy keeps no
 * other memory alive.
 */
export function copyBytes(bytes: Uint8Array): Buffer {
  const copy = Buffer.allocUnsafeSlow(bytes.length);
  copy.set(bytes);
  return copy;
}

/**
 * Encodes a short ASCII text, such as a number, for which a loop is faster than a native call.
 * `extraBytes` uninitialised bytes follow it.
 */
export function encodeAscii(text: string, extraBytes = 0): Buffer {
  const bytes = Buffer.allocUnsafe(text.length + extraBytes);
  for (let at = 0; at < text.length; at++) bytes[at] = text.charCodeAt(at);
  return bytes;
}

/** Writes the low 32 bits, without the checks of `writeUInt32BE`. */
function putU32(bytes: Uint8Array, at: number, value: number): void {
  bytes[at] = value >>> 24;
  bytes[at + 1] = value >>> 16;
  bytes[at + 2] = value >>> 8;
  bytes[at + 3] = value;
}

/** Reads a big-endian 64-bit integer. Throws RangeError if the value is not a safe integer. */
export function readU64(bytes: Buffer, at: number): number {
  const high = bytes.readInt32BE(at);
  const low = bytes.readInt32BE(at + 4);
  // Return small values directly. V8 would represent the sum below as a float, and storing a float
  // in an integer field deoptimizes the code that reads the field.
  if (high === 0 && low >= 0) return low;
  const value = (high >>> 0) * 2 ** 32 + (low >>> 0);
  if (!Number.isSafeInteger(value)) throw new RangeError(`${value} is no safe integer`);
  return value;
}

export class ByteWriter {
  private buffer = noBytes;
  private length = 0;
  private readonly expectedBytes: number;

  /** Creates a writer whose first buffer has `expectedBytes` bytes. */
  constructor(expectedBytes = initialBufferBytes) {
    this.expectedBytes = expectedBytes;
  }

  get size(): number {
    return this.length;
  }

  u8(value: number): void {
    this.reserve(1);
    this.buffer[this.length++] = value;
  }

  bool(value: boolean): void {
    this.u8(value ? 1 : 0);
  }

  u16(value: number): void {
    this.reserve(2);
    this.length = this.buffer.writeUInt16BE(value, this.length);
  }

  u32(value: number): void {
    this.reserve(4);
    this.length = this.buffer.writeUInt32BE(value, this.length);
  }

  /** Writes a safe integer as two 32-bit halves, which is 3.5 times as fast as using a bigint. */
  u64(value: number): void {
    this.reserve(8);
    if (value < 0 || value >= 2 ** 64) throw new RangeError(`${value} does not fit into 64 bits`);
    putU32(this.buffer, this.length, value / 2 ** 32);
    putU32(this.buffer, this.length + 4, value);
    this.length += 8;
  }

  raw(bytes: Uint8Array): void {
    this.reserve(bytes.length);
    this.buffer.set(bytes, this.length);
    this.length += bytes.length;
  }

  f64(value: number): void {
    this.reserve(8);
    this.length = this.buffer.writeDoubleBE(value, this.length);
  }

  /** Writes the length as a u32, followed by the bytes. */
  lengthPrefixed(bytes: Uint8Array): void {
    this.u32(bytes.length);
    this.raw(bytes);
  }

  /** Writes a string of up to 65,535 UTF-8 bytes, prefixed with its length as a u16. */
  text(value: string): void {
    const bytes = Buffer.from(value, 'utf8');
    this.u16(bytes.length);
    this.raw(bytes);
  }

  /** Overwrites four bytes that were written earlier. */
  patchU32(at: number, value: number): void {
    this.buffer.writeUInt32BE(value >>> 0, at);
  }

  /** Overwrites eight bytes that were written earlier. */
  patchU64(at: number, value: number): void {
    this.patchU32(at, Math.floor(value / 2 ** 32));
    this.patchU32(at + 4, value);
  }

  /** Discards everything after the first `length` bytes. */
  truncate(length: number): void {
    this.length = length;
  }

  /**
   * Returns the bytes written so far, starting at offset `from`. The result aliases the writer's
   * buffer.
   */
  view(from = 0): Buffer {
    return this.buffer.subarray(from, this.length);
  }

  /** Returns the written bytes and resets the writer. */
  finish(): Buffer {
    const bytes = this.buffer.subarray(0, this.length);
    this.buffer = noBytes;
    this.length = 0;
    return bytes;
  }

  /** Grows the buffer, if necessary, so that this many more bytes fit. */
  reserve(bytes: number): void {
    const needed = this.length + bytes;
    if (needed <= this.buffer.length) return;
    const grown = Buffer.allocUnsafe(Math.max(needed, this.expectedBytes, this.buffer.length * 2));
    if (this.length > 0) grown.set(this.buffer);
    this.buffer = grown;
  }
}

/**
 * Reads the encoding of `ByteWriter`. Throws RangeError on a read past the end, or on a number that
 * is not a safe integer.
 */
export class ByteReader {
  private cursor = 0;
  private readonly bytes: Buffer;
  /**
   * The backing memory of `bytes`. Caching it halves the cost of a view, because `subarray` would
   * look it up every time.
   */
  private readonly arrayBuffer: ArrayBufferLike;
  private readonly arrayBufferOffset: number;

  constructor(bytes: Uint8Array) {
    this.bytes = asBuffer(bytes);
    this.arrayBuffer = bytes.buffer;
    this.arrayBufferOffset = bytes.byteOffset;
  }

  get remaining(): number {
    return this.bytes.length - this.cursor;
  }

  u8(): number {
    return this.bytes.readUInt8(this.advance(1));
  }

  bool(): boolean {
    const value = this.u8();
    if (value > 1) throw new RangeError(`a flag is 0 or 1, got ${value}`);
    return value === 1;
  }

  u16(): number {
    return this.bytes.readUInt16BE(this.advance(2));
  }

  u32(): number {
    return this.bytes.readUInt32BE(this.advance(4));
  }

  u64(): number {
    return readU64(this.bytes, this.advance(8));
  }

  f64(): number {
    return this.bytes.readDoubleBE(this.advance(8));
  }

  /**
   * Reads a list that is prefixed with its length as a u32. Each element must take at least one
   * byte.
   */
  list<T>(read: () => T): readonly T[] {
    const count = this.u32();
    if (count > this.remaining)
      throw new RangeError(`a list of ${count} in ${this.remaining} bytes`);
    const elements: T[] = [];
    for (let n = 0; n < count; n++) elements.push(read());
    return elements;
  }

  /** Reads a u32 length and that many bytes. The result aliases the input. */
  lengthPrefixed(): Buffer {
    return this.raw(this.u32());
  }

  get position(): number {
    return this.cursor;
  }

  /**
   * Throws if unread bytes remain, because a field written by a newer version must not be skipped
   * silently.
   */
  expectEnd(what: string): void {
    if (this.remaining > 0) throw new RangeError(`${what}: ${this.remaining} bytes too many`);
  }

  /** Returns the bytes read since `position`. The result aliases the input. */
  bytesSince(position: number): Buffer {
    return Buffer.from(this.arrayBuffer, this.arrayBufferOffset + position, this.cursor - position);
  }

  /** Reads `length` bytes. The result aliases the input. */
  raw(length: number): Buffer {
    return this.bytesSince(this.advance(length));
  }

  text(): string {
    return this.raw(this.u16()).toString('utf8');
  }

  private advance(length: number): number {
    if (length > this.remaining)
      throw new RangeError(`${length} bytes wanted, ${this.remaining} left`);
    this.cursor += length;
    return this.cursor - length;
  }
}

/** Converts bytes to a latin1 string for use as a Map key. */
export function toMapKey(bytes: Uint8Array): string {
  if (Buffer.isBuffer(bytes)) return bytes.toString('latin1');
  return asBuffer(bytes).toString('latin1');
}

/** Returns the key that sorts first, or `a` itself if they are equal. */
export function pickLowerKey<T extends Uint8Array>(a: T, b: T): T {
  return Buffer.compare(a, b) <= 0 ? a : b;
}

/** Returns the key that sorts last, or `a` itself if they are equal. */
export function pickHigherKey<T extends Uint8Array>(a: T, b: T): T {
  return Buffer.compare(a, b) >= 0 ? a : b;
}
