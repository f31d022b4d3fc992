/**
 * Reads a small key of an RDB file synchronously, and leaves its collection undecoded.
 *
 * A value has the same bytes in a file as in the payload of RESTORE, so an import needs only to find
 * where it ends. That costs a fraction of decoding its elements with `value-reader.ts`, which remains the
 * reader of all other keys: large ones, those in rare encodings, and those that lose data in Quorate.
 */
import { KiB, noBytes } from '../runtime/bytes.js';
import { Encoding, firstValkeyVersion, toBytes } from './format.js';
import { decompressLzfAtOnce } from './lzf.js';

/** A key is small if it has at most this many bytes with its value, both compressed and decompressed. */
export const smallKeyBytesMax = 16 * KiB;

export interface SmallKey {
  readonly key: Buffer;
  readonly encoding: number;
  /** The content of a string, or the undecoded bytes of a collection. */
  readonly value: Buffer;
  /** The size of the key and its value once they are decompressed. */
  readonly expandedBytes: number;
  /** The size of the key and its value in the file. */
  readonly fileBytes: number;
}

const compressedTag = 0xc3;
/** A time is a 64-bit count of milliseconds. */
const timeBytes = 8;
/** A score is a binary double. */
const scoreBytes = 8;
/** A stream id has a time and a sequence number of 64 bits each. */
const streamIdBytes = 16;

/**
 * Walks over a key and its value without decoding them. Once it passes the end of its bytes or the size
 * limit, `isSmall` is false and the results of its reads mean nothing.
 */
class Scanner {
  offset = 0;
  /** The bytes that decompression adds to those before `offset`. */
  addedBytes = 0;
  private readonly bytes: Buffer;

  constructor(bytes: Buffer) {
    this.bytes = bytes;
  }

  get isSmall(): boolean {
    return this.offset <= this.bytes.length && this.offset + this.addedBytes <= smallKeyBytesMax;
  }

  /** Leaves the key to the general reader, which also reports any damage. */
  giveUp(): void {
    this.offset = Infinity;
  }

  skip(length: number): void {
    this.offset += length;
  }

  /** Reads an unsigned integer, which is rounded above 2^53. */
  readInteger(): number {
    const first = this.readByte();
    if (first < 0x40) return first;
    if (first < 0x80) return ((first & 0x3f) << 8) | this.readByte();
    if (first > 0x81) this.giveUp();
    let value = 0;
    for (let left = first === 0x80 ? 4 : 8; left > 0; left--) value = value * 256 + this.readByte();
    return value;
  }

  skipIntegers(count: number): void {
    for (let left = count; left > 0; left--) this.readInteger();
  }

  skipString(): void {
    const tag = this.bytes[this.offset] ?? 0;
    if (tag < 0xc0) this.skip(this.readInteger());
    else if (tag < compressedTag) this.skip(1 + (1 << (tag & 3)));
    else if (tag > compressedTag) this.giveUp();
    else {
      this.skip(1);
      const storedBytes = this.readInteger();
      this.addedBytes += Math.max(0, this.readInteger() - storedBytes);
      this.skip(storedBytes);
    }
  }

  readString(): Buffer {
    const { bytes, offset: start } = this;
    this.skipString();
    if (!this.isSmall) return noBytes;
    const [end, tag = 0] = [this.offset, bytes[start]];
    if (tag >= 0xc0 && tag < compressedTag)
      return toBytes(bytes.readIntLE(start + 1, end - start - 1));
    // The lengths are read again, to find where the content starts.
    this.offset = tag === compressedTag ? start + 1 : start;
    this.readInteger();
    const length = tag === compressedTag ? this.readInteger() : undefined;
    const stored = bytes.subarray(this.offset, end);
    this.offset = end;
    return length === undefined ? stored : decompressLzfAtOnce(stored, length);
  }

  /** Reads a count, and then skips that many items. Each item has at least one byte, which bounds the loop. */
  skipEach(skipItem: Skipper): void {
    for (let left = this.readInteger(); left > 0 && this.isSmall; left--) skipItem(this);
  }

  private readByte(): number {
    return this.bytes[this.offset++] ?? 0;
  }
}

type Skipper = (scanner: Scanner) => void;

const string: Skipper = (scanner) => scanner.skipString();
const integers =
  (count: number): Skipper =>
  (scanner) =>
    scanner.skipIntegers(count);
const fixed =
  (length: number): Skipper =>
  (scanner) =>
    scanner.skip(length);
/** Describes parts that follow each other. */
const sequence =
  (...parts: readonly Skipper[]): Skipper =>
  (scanner) => {
    for (const skipPart of parts) skipPart(scanner);
  };
/** Describes a count, which is followed by that many repetitions of the parts. */
function counted(...parts: readonly Skipper[]): Skipper {
  const skipItem = sequence(...parts);
  return (scanner) => scanner.skipEach(skipItem);
}

/** Describes a stream of one revision, whose parts `stream-reader.ts` explains. */
function describeStream(revision: number): Skipper {
  const pendingIds = counted(fixed(streamIdBytes));
  const group = sequence(
    string,
    integers(revision >= 2 ? 3 : 2),
    counted(fixed(streamIdBytes + timeBytes), integers(1)),
    counted(string, fixed(revision >= 3 ? 2 * timeBytes : timeBytes), pendingIds),
    revision >= 5 ? pendingIds : sequence(),
  );
  // The records of XADD IDMP are lost in Quorate, which only the general reader reports.
  const producers = counted((scanner) => scanner.giveUp());
  return sequence(
    counted(string, string),
    integers(revision >= 2 ? 8 : 3),
    counted(group),
    revision >= 4 ? sequence(integers(2), producers, integers(2)) : sequence(),
  );
}

type Layouts = Readonly<Record<number, Skipper>>;

/**
 * The layout of each encoding. The value goes to a node as it is, so these tables have only
 * encodings that RESTORE accepts.
 */
const commonLayouts: Layouts = {
  [Encoding.list]: counted(string),
  [Encoding.listZiplists]: counted(string),
  [Encoding.listListpacks]: counted(integers(1), string),
  [Encoding.set]: counted(string),
  [Encoding.intset]: string,
  [Encoding.setListpack]: string,
  [Encoding.zset]: counted(string, fixed(scoreBytes)),
  [Encoding.zsetZiplist]: string,
  [Encoding.zsetListpack]: string,
  [Encoding.hash]: counted(string, string),
  [Encoding.hashZiplist]: string,
  [Encoding.hashListpack]: string,
  [Encoding.stream1]: describeStream(1),
  [Encoding.stream2]: describeStream(2),
  [Encoding.stream3]: describeStream(3),
};
const valkeyLayouts: Layouts = {
  ...commonLayouts,
  [Encoding.valkeyExpiringHash]: counted(string, string, fixed(timeBytes)),
};
const redisLayouts: Layouts = {
  ...commonLayouts,
  [Encoding.expiringHash]: sequence(fixed(timeBytes), counted(integers(1), string, string)),
  [Encoding.expiringHashListpack]: sequence(fixed(timeBytes), string),
  [Encoding.stream4]: describeStream(4),
  [Encoding.stream5]: describeStream(5),
};

/**
 * Reads the key and the value at the start of `bytes`, which follow the byte `encoding` in a file of
 * this version. Returns undefined if the general reader must read them. The result aliases `bytes`.
 */
export function readSmallKey(
  bytes: Buffer,
  encoding: number,
  version: number,
): SmallKey | undefined {
  const skipCollection = (version >= firstValkeyVersion ? valkeyLayouts : redisLayouts)[encoding];
  if (skipCollection === undefined && encoding !== Encoding.string) return undefined;
  const scanner = new Scanner(bytes);
  const key = scanner.readString();
  const start = scanner.offset;
  skipCollection?.(scanner);
  const value = skipCollection ? bytes.subarray(start, scanner.offset) : scanner.readString();
  if (!scanner.isSmall) return undefined;
  const fileBytes = scanner.offset;
  return { key, encoding, value, fileBytes, expandedBytes: fileBytes + scanner.addedBytes };
}
