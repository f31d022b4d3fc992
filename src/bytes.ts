/** Big-endian numbers and byte strings, written to a growing buffer and read with bounds checked. */

export const KiB = 1024;
export const MiB = 1024 * KiB;

/** Small enough to come out of Node's pool: most of what is written is a few dozen bytes long. */
const initialBytes = 128;
const nothing = Buffer.alloc(0);

/** Returns the same bytes as a Buffer, without a copy. Most are one already, and a new view costs 0.2 us. */
export function asBuffer(bytes: Uint8Array): Buffer {
  return bytes instanceof Buffer
    ? bytes
    : Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
}

/** Returns bytes that may be kept for long: a small view would keep all of its buffer alive, such as a pool of Node. */
export function keepable(bytes: Uint8Array): Uint8Array {
  return bytes.buffer.byteLength <= 2 * bytes.length + initialBytes ? bytes : copyOf(bytes);
}

/** Copies bytes into memory of their own, so that they keep nothing else alive. */
export function copyOf(bytes: Uint8Array): Buffer {
  const copy = Buffer.allocUnsafeSlow(bytes.length);
  copy.set(bytes);
  return copy;
}

/** Writes the low 32 bits, without the checks of `writeUInt32BE`. */
function putU32(bytes: Uint8Array, at: number, value: number): void {
  bytes[at] = value >>> 24;
  bytes[at + 1] = value >>> 16;
  bytes[at + 2] = value >>> 8;
  bytes[at + 3] = value;
}

/** Reads a safe integer. Throws RangeError for a larger number. */
export function u64At(bytes: Buffer, at: number): number {
  const high = bytes.readInt32BE(at);
  const low = bytes.readInt32BE(at + 4);
  // V8 would keep the sum below as a float, and compile all code again that meets it in a field.
  if (high === 0 && low >= 0) return low;
  const value = (high >>> 0) * 2 ** 32 + (low >>> 0);
  if (!Number.isSafeInteger(value)) throw new RangeError(`${value} is no safe integer`);
  return value;
}

export class ByteWriter {
  private buffer = nothing;
  private length = 0;
  private readonly expectedBytes: number;

  /** `expectedBytes`: the size of its first buffer. */
  constructor(expectedBytes = initialBytes) {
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

  /** A safe integer, as two halves (3.5 times faster than a bigint). */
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

  /** Length u32, then the bytes. */
  sized(bytes: Uint8Array): void {
    this.u32(bytes.length);
    this.raw(bytes);
  }

  /** Up to 65,535 bytes of UTF-8. */
  text(value: string): void {
    const bytes = Buffer.from(value, 'utf8');
    this.u16(bytes.length);
    this.raw(bytes);
  }

  /** Writes over four bytes that were written before. */
  patchU32(at: number, value: number): void {
    this.buffer.writeUInt32BE(value >>> 0, at);
  }

  /** Writes over eight bytes that were written before. */
  patchU64(at: number, value: number): void {
    this.patchU32(at, Math.floor(value / 2 ** 32));
    this.patchU32(at + 4, value);
  }

  /** Forgets what was written behind the first `length` bytes. */
  rewind(length: number): void {
    this.length = length;
  }

  /** What was written so far; aliases the buffer until `take`. */
  view(from = 0): Buffer {
    return this.buffer.subarray(from, this.length);
  }

  /** Hands the bytes out and begins anew. */
  take(): Buffer {
    const bytes = this.buffer.subarray(0, this.length);
    this.buffer = nothing;
    this.length = 0;
    return bytes;
  }

  /** Makes room for so many more bytes in one step. */
  reserve(bytes: number): void {
    const needed = this.length + bytes;
    if (needed <= this.buffer.length) return;
    const grown = Buffer.allocUnsafe(Math.max(needed, this.expectedBytes, this.buffer.length * 2));
    if (this.length > 0) grown.set(this.buffer);
    this.buffer = grown;
  }
}

/** Throws RangeError when it would read past the end, or meets a number that is no safe integer. */
export class ByteReader {
  private at = 0;
  private readonly bytes: Buffer;
  /** The place of `bytes`: `subarray` would ask for it with each view, which then takes twice as long. */
  private readonly memory: ArrayBufferLike;
  private readonly offset: number;

  constructor(bytes: Uint8Array) {
    this.bytes = asBuffer(bytes);
    this.memory = bytes.buffer;
    this.offset = bytes.byteOffset;
  }

  get left(): number {
    return this.bytes.length - this.at;
  }

  u8(): number {
    return this.bytes.readUInt8(this.step(1));
  }

  bool(): boolean {
    const value = this.u8();
    if (value > 1) throw new RangeError(`a flag is 0 or 1, got ${value}`);
    return value === 1;
  }

  u16(): number {
    return this.bytes.readUInt16BE(this.step(2));
  }

  u32(): number {
    return this.bytes.readUInt32BE(this.step(4));
  }

  u64(): number {
    return u64At(this.bytes, this.step(8));
  }

  f64(): number {
    return this.bytes.readDoubleBE(this.step(8));
  }

  /** A list with its length before it (u32); the shortest element has a byte. */
  list<T>(read: () => T): readonly T[] {
    const count = this.u32();
    if (count > this.left) throw new RangeError(`a list of ${count} in ${this.left} bytes`);
    const elements: T[] = [];
    for (let n = 0; n < count; n++) elements.push(read());
    return elements;
  }

  /** Length u32, then the bytes, which alias what is read. */
  sized(): Buffer {
    return this.raw(this.u32());
  }

  get position(): number {
    return this.at;
  }

  /** Throws when something is left: a newer program's field must not be skipped. */
  end(what: string): void {
    if (this.left > 0) throw new RangeError(`${what}: ${this.left} bytes too many`);
  }

  /** What was read since a position; an alias. */
  since(position: number): Buffer {
    return Buffer.from(this.memory, this.offset + position, this.at - position);
  }

  /** Aliases the bytes that are read. */
  raw(length: number): Buffer {
    return this.since(this.step(length));
  }

  text(): string {
    return this.raw(this.u16()).toString('utf8');
  }

  private step(length: number): number {
    if (length > this.left) throw new RangeError(`${length} bytes wanted, ${this.left} left`);
    this.at += length;
    return this.at - length;
  }
}
