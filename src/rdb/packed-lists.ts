/**
 * The containers in which Redis packs the elements of small collections: the listpack, its predecessor
 * the ziplist, the still older zipmap, and the intset. An RDB file stores each container as one string.
 */
import { RdbError, toBytes } from './format.js';

/** A container stores a string that looks like an integer as that integer. */
export type PackedItem = Buffer | number | bigint;
export type PackedItems = Generator<PackedItem, undefined>;

const endMarker = 0xff;
/** A container with this many items or more does not record their number. */
const unknownCount = 0xffff;
const listpackHeaderBytes = 6;
const longStringHeaderBytes = 5;

/** Reads a container, and throws RdbError instead of reading past its end. */
class Cursor {
  offset = 0;
  private readonly bytes: Buffer;
  private readonly name: string;

  constructor(bytes: Buffer, name: string) {
    this.bytes = bytes;
    this.name = name;
  }

  require(isIntact: boolean): void {
    if (!isIntact) throw new RdbError(`${this.name} is damaged`);
  }

  /** Skips `length` bytes, and returns the offset of the first. */
  advance(length: number): number {
    this.offset += length;
    this.require(this.offset <= this.bytes.length);
    return this.offset - length;
  }

  readString(length: number): Buffer {
    return this.bytes.subarray(this.advance(length), this.offset);
  }

  readUnsigned(width = 1): number {
    return this.bytes.readUIntLE(this.advance(width), width);
  }

  /** Reads a signed integer of `width` bytes. Callers pass no width for an unknown encoding, which throws RdbError. */
  readSigned(width = 0): number | bigint {
    this.require(width > 0);
    const at = this.advance(width);
    return width === 8 ? this.bytes.readBigInt64LE(at) : this.bytes.readIntLE(at, width);
  }

  /** Reads the item count and the items of a listpack or ziplist. `readItem` gets each item's first byte. */
  *readItems(readItem: (first: number) => PackedItem): PackedItems {
    const declaredCount = this.readUnsigned(2);
    let count = 0;
    for (let first = this.readUnsigned(); first !== endMarker; first = this.readUnsigned(), count++)
      yield readItem(first);
    this.require(this.offset === this.bytes.length);
    this.require(declaredCount === count || declaredCount === unknownCount);
  }
}

/** The widths of the integers whose tags are 0xf1 to 0xf4. */
const listpackIntegerWidths = [2, 3, 4, 8];

export function readListpack(bytes: Buffer): PackedItems {
  const cursor = new Cursor(bytes, 'a listpack');
  cursor.require(cursor.readUnsigned(4) === bytes.length);
  const readContent = (tag: number): PackedItem => {
    if (tag < 0x80) return tag;
    if (tag < 0xc0) return cursor.readString(tag & 0x3f);
    // The shifts extend the sign of a 13-bit integer.
    if (tag < 0xe0) return (((tag << 8) | cursor.readUnsigned()) << 19) >> 19;
    if (tag < 0xf0) return cursor.readString(((tag & 0x0f) << 8) | cursor.readUnsigned());
    if (tag === 0xf0) return cursor.readString(cursor.readUnsigned(4));
    return cursor.readSigned(listpackIntegerWidths[tag - 0xf1]);
  };
  return cursor.readItems((tag) => {
    const start = cursor.offset - 1;
    const item = readContent(tag);
    const itemBytes = cursor.offset - start;
    // The item's back length is skipped. Older servers pad it with a zero byte if its size is 2^(7n) - 1.
    cursor.advance(countBase128Digits(itemBytes) + (bytes[cursor.offset] === 0 ? 1 : 0));
    return item;
  });
}

/**
 * Returns the number of bytes in an item's *back length*. That is the item's size in base 128, which
 * follows the item so that Redis can traverse a listpack backwards.
 */
function countBase128Digits(size: number): number {
  return Math.ceil((32 - Math.clz32(size)) / 7);
}

const ziplistIntegerWidths: Readonly<Record<number, number>> = {
  0xfe: 1,
  0xc0: 2,
  0xf0: 3,
  0xd0: 4,
  0xe0: 8,
};

export function readZiplist(bytes: Buffer): PackedItems {
  const cursor = new Cursor(bytes, 'a ziplist');
  cursor.require(cursor.readUnsigned(4) === bytes.length);
  // The offset of the last item and the size of each item's predecessor are skipped, because they are
  // needed only to traverse the ziplist backwards.
  cursor.advance(4);
  return cursor.readItems((predecessorSize) => {
    if (predecessorSize === 0xfe) cursor.advance(4);
    const tag = cursor.readUnsigned();
    if (tag < 0x40) return cursor.readString(tag);
    if (tag < 0x80) return cursor.readString(((tag & 0x3f) << 8) | cursor.readUnsigned());
    if (tag < 0xc0) return cursor.readString(cursor.readString(4).readUInt32BE());
    return tag > 0xf0 && tag < 0xfe ? tag - 0xf1 : cursor.readSigned(ziplistIntegerWidths[tag]);
  });
}

/** Yields the fields and values of a zipmap in turn. */
export function* readZipmap(bytes: Buffer): PackedItems {
  const cursor = new Cursor(bytes, 'a zipmap');
  const readLength = (first: number): number => {
    cursor.require(first !== endMarker);
    return first === 0xfe ? cursor.readUnsigned(4) : first;
  };
  // The count of fields is skipped, because it is valid only below 254.
  cursor.advance(1);
  for (let first = cursor.readUnsigned(); first !== endMarker; first = cursor.readUnsigned()) {
    yield cursor.readString(readLength(first));
    const [length, unusedBytes] = [readLength(cursor.readUnsigned()), cursor.readUnsigned()];
    yield cursor.readString(length);
    cursor.advance(unusedBytes);
  }
  cursor.require(cursor.offset === bytes.length);
}

export function* readIntset(bytes: Buffer): PackedItems {
  const cursor = new Cursor(bytes, 'an intset');
  const [width, count] = [cursor.readUnsigned(4), cursor.readUnsigned(4)];
  cursor.require([2, 4, 8].includes(width) && cursor.offset + width * count === bytes.length);
  while (cursor.offset < bytes.length) yield cursor.readSigned(width);
}

/** Takes the next item, which must exist. */
export function takeItem(items: PackedItems): PackedItem {
  const { value } = items.next();
  if (value === undefined) throw new RdbError('a packed collection ends within an element');
  return value;
}

/** Takes the next item, which must be an integer. */
export function takeInteger(items: PackedItems): bigint {
  const item = takeItem(items);
  if (!Buffer.isBuffer(item)) return BigInt(item);
  throw new RdbError('a packed collection has a string in place of a number');
}

export const takeBytes = (items: PackedItems): Buffer => toBytes(takeItem(items));

/**
 * Returns true if older servers would misread the back length that `encodeListpack` writes for this
 * string. They expect an extra byte if the item's size is 2^(7n) - 1, such as 16,383.
 */
export function hasAmbiguousBackLength({ length }: Buffer): boolean {
  return [2 ** 14 - 1, 2 ** 21 - 1].includes(longStringHeaderBytes + length);
}

export function encodeListpack(items: readonly PackedItem[]): Buffer {
  const parts = items.flatMap((item) => {
    const content = encodeListpackItem(item);
    const digits = countBase128Digits(content.length);
    const backLength = Buffer.alloc(digits).map(
      (_, at) => ((content.length >> (7 * (digits - 1 - at))) & 0x7f) | (at === 0 ? 0 : 0x80),
    );
    return [content, backLength];
  });
  const bytes = Buffer.concat([Buffer.alloc(listpackHeaderBytes), ...parts, Buffer.of(endMarker)]);
  bytes.writeUInt32LE(bytes.length);
  bytes.writeUInt16LE(Math.min(items.length, unknownCount), 4);
  return bytes;
}

function encodeListpackItem(item: PackedItem): Buffer {
  if (!Buffer.isBuffer(item)) {
    if (item >= 0 && item < 0x80) return Buffer.of(Number(item));
    const bytes = Buffer.alloc(9, 0xf4);
    bytes.writeBigInt64LE(BigInt.asIntN(64, BigInt(item)), 1);
    return bytes;
  }
  if (item.length < 0x40) return Buffer.concat([Buffer.of(0x80 | item.length), item]);
  const header = Buffer.alloc(longStringHeaderBytes, 0xf0);
  header.writeUInt32LE(item.length, 1);
  return Buffer.concat([header, item]);
}
