/**
 * The `cmsgpack` library, with the same bytes and errors as in Redis. General MessagePack libraries
 * differ from it: they read strings as UTF-8, choose other number formats and accept more types.
 */
import {
  isTable,
  LuaError,
  stackSlotsMax,
  type LuaArguments,
  type LuaTable,
  type LuaValue,
} from './lua-values.js';

/** A table that is nested deeper is packed as nil, which also ends a cycle. */
export const msgpackDepthMax = 16;

const scratch = Buffer.alloc(9);

/** Encodes a type byte and a big-endian integer. A negative one is written in two's complement. */
function encodeTagged(tag: number, value: number, bytes: 1 | 2 | 4 | 8): string {
  scratch.writeBigUInt64BE(BigInt.asUintN(64, BigInt(value)));
  return String.fromCharCode(tag) + scratch.toString('latin1', 8 - bytes, 8);
}

function encodeNumber(value: number): string {
  if (!Number.isInteger(value) || value >= 2 ** 63 || value < -(2 ** 63)) {
    const isFloat = Math.fround(value) === value;
    scratch[0] = isFloat ? 0xca : 0xcb;
    const end = isFloat ? scratch.writeFloatBE(value, 1) : scratch.writeDoubleBE(value, 1);
    return scratch.toString('latin1', 0, end);
  }
  if (value >= -32 && value < 128) return String.fromCharCode(value & 0xff);
  const [tag, magnitude] = value > 0 ? [0xcc, value] : [0xd0, -2 * value - 1];
  if (magnitude < 2 ** 8) return encodeTagged(tag, value, 1);
  if (magnitude < 2 ** 16) return encodeTagged(tag + 1, value, 2);
  return magnitude < 2 ** 32 ? encodeTagged(tag + 2, value, 4) : encodeTagged(tag + 3, value, 8);
}

/** Encodes a length with the type byte of its 16-bit format, or with that of the 32-bit one. */
function encodeLongLength(tag: number, length: number): string {
  return length < 2 ** 16 ? encodeTagged(tag, length, 2) : encodeTagged(tag + 1, length, 4);
}

function encodeString(text: string): string {
  const { length } = text;
  if (length < 32) return String.fromCharCode(0xa0 + length) + text;
  return (length < 256 ? encodeTagged(0xd9, length, 1) : encodeLongLength(0xda, length)) + text;
}

function encodeTable(table: LuaTable): string {
  const { size } = table;
  const isArray = [...table.keys()].every(
    (key) => typeof key === 'number' && Number.isInteger(key) && key >= 1 && key <= size,
  );
  const [shortTag, longTag] = isArray ? [0x90, 0xdc] : [0x80, 0xde];
  let bytes = size < 16 ? String.fromCharCode(shortTag + size) : encodeLongLength(longTag, size);
  if (isArray) for (let at = 1; at <= size; at++) bytes += encodeValue(table.get(at));
  else for (const [key, value] of table) bytes += encodeValue(key) + encodeValue(value);
  return bytes;
}

function encodeValue(value: LuaValue): string {
  if (typeof value === 'string') return encodeString(value);
  if (typeof value === 'number') return encodeNumber(value);
  if (typeof value === 'boolean') return value ? '\xc3' : '\xc2';
  return isTable(value) ? encodeTable(value) : '\xc0';
}

/** Implements `cmsgpack.pack`. The arguments must have been copied down to `msgpackDepthMax`. */
export function packMsgpack(args: LuaArguments): readonly LuaValue[] {
  if (args.values.length === 0) throw args.badArgumentError(0, 'MessagePack pack needs input.');
  return [args.values.map(encodeValue).join('')];
}

/**
 * Implements the three unpack functions. If `limit` and `offset` are 0, it returns all values.
 * Otherwise the first result is the offset of the next value, or -1 at the end.
 */
export function unpackMsgpack(
  text: string,
  limit: number,
  offset: number,
  checkTime: () => void,
): readonly LuaValue[] {
  // Redis reports the input's length as the limit.
  if (offset < 0 || limit < 0)
    throw new LuaError(
      `Invalid request to unpack with offset of ${offset} and limit of ${text.length}.`,
    );
  if (offset > text.length)
    throw new LuaError(`Start offset ${offset} greater than input length ${text.length}.`);
  const wantsAll = limit === 0 && offset === 0;
  const decoder = new MsgpackDecoder(text, offset, checkTime);
  const values: LuaValue[] = [];
  while (decoder.offset < text.length && (wantsAll || values.length < limit))
    values.push(decoder.decode(values.length + 1));
  return wantsAll ? values : [decoder.offset < text.length ? decoder.offset : -1, ...values];
}

class MsgpackDecoder {
  offset: number;
  private readonly text: string;
  private readonly bytes: Buffer;
  private readonly checkTime: () => void;
  private valueCount = 0;

  constructor(text: string, offset: number, checkTime: () => void) {
    this.checkTime = checkTime;
    this.text = text;
    this.bytes = Buffer.from(text, 'latin1');
    this.offset = offset;
  }

  /**
   * Decodes the next value. `usedSlots` is the size that Lua's stack has at this point in Redis,
   * where it limits the nesting and the number of results.
   */
  decode(usedSlots: number): LuaValue {
    const { bytes } = this;
    if (++this.valueCount % 1024 === 0) this.checkTime();
    const tag = this.readUnsigned(1);
    if (usedSlots >= stackSlotsMax)
      throw new LuaError(
        'stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)',
      );
    if (tag < 0x80) return tag;
    if (tag < 0x90) return this.decodeMap(tag - 0x80, usedSlots);
    if (tag < 0xa0) return this.decodeArray(tag - 0x90, usedSlots);
    if (tag < 0xc0) return this.readString(tag - 0xa0);
    if (tag >= 0xe0) return tag - 0x100;
    if (tag === 0xc0) return undefined;
    if (tag === 0xc2 || tag === 0xc3) return tag === 0xc3;
    if (tag === 0xca) return bytes.readFloatBE(this.advance(4));
    if (tag === 0xcb) return bytes.readDoubleBE(this.advance(8));
    // Redis reads an unsigned 64-bit integer as a signed one.
    if (tag === 0xcf || tag === 0xd3) return Number(bytes.readBigInt64BE(this.advance(8)));
    if (tag >= 0xcc && tag <= 0xce) return this.readUnsigned(1 << (tag - 0xcc));
    if (tag >= 0xd0 && tag <= 0xd2) {
      const size = 1 << (tag - 0xd0);
      return bytes.readIntBE(this.advance(size), size);
    }
    if (tag >= 0xde) return this.decodeMap(this.readUnsigned(2 << (tag - 0xde)), usedSlots);
    if (tag >= 0xdc) return this.decodeArray(this.readUnsigned(2 << (tag - 0xdc)), usedSlots);
    if (tag >= 0xd9) return this.readString(this.readUnsigned(1 << (tag - 0xd9)));
    throw new LuaError('Bad data format in input.');
  }

  private decodeArray(length: number, usedSlots: number): LuaTable {
    if (usedSlots + 1 >= stackSlotsMax)
      throw new LuaError('stack overflow (in function mp_decode_to_lua_array)');
    const table = new Map<LuaValue, LuaValue>();
    for (let at = 1; at <= length; at++) table.set(at, this.decode(usedSlots + 2));
    return table;
  }

  private decodeMap(size: number, usedSlots: number): LuaTable {
    const table = new Map<LuaValue, LuaValue>();
    for (let at = 0; at < size; at++) {
      const key = this.decode(usedSlots + 1);
      table.set(key, this.decode(usedSlots + 2));
      // Redis stores each pair at once, so Lua's error for its key precedes any in the later input.
      if (key === undefined || Number.isNaN(key))
        throw new LuaError(`table index is ${key === undefined ? 'nil' : 'NaN'}`, { level: 0 });
    }
    return table;
  }

  private readUnsigned(size: number): number {
    return this.bytes.readUIntBE(this.advance(size), size);
  }

  private readString(length: number): string {
    return this.text.slice(this.advance(length), this.offset);
  }

  /** Consumes bytes, and returns the offset of the first one. */
  private advance(size: number): number {
    if (this.offset + size > this.text.length) throw new LuaError('Missing bytes in input.');
    this.offset += size;
    return this.offset - size;
  }
}
