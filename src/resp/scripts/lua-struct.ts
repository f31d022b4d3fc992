/**
 * The `struct` library, which converts between Lua values and C structures. It gives the same bytes
 * and errors as in Redis on x86-64.
 */
import {
  LuaArguments,
  LuaError,
  stackSlotsMax,
  toLong,
  toNumber,
  toUnsignedLong,
  type LuaValue,
} from './lua-values.js';

/** One option of a format string, such as `i4`. */
interface Field {
  readonly letter: string;
  /** The size in bytes, or 0 if the field has no fixed size. */
  readonly size: number;
  /** The field starts at a multiple of this many bytes. */
  readonly alignment: number;
  readonly isBigEndian: boolean;
}

const integerLetters = 'bBhHlLTiI';
const integerBytesMax = 32;
// prettier-ignore
const defaultSizes: Readonly<Record<string, number>> = {
  b: 1, B: 1, h: 2, H: 2, i: 4, I: 4, l: 8, L: 8, T: 8,
  f: 4, d: 8, x: 1, c: 1, s: 0, '!': 8,
};

/**
 * Yields the fields of the format in the first argument. `struct.size` skips unknown letters and
 * digits, while the other functions reject them.
 */
function* parseFormat(args: LuaArguments, skipsUnknown = false): Generator<Field> {
  const [format = ''] = args.string(1).split('\0', 1);
  let [isBigEndian, alignmentMax] = [false, 1];
  for (const [option] of format.matchAll(/[ciI!]\d+|[^ ]/g)) {
    const letter = option.charAt(0);
    const size = option.length > 1 ? Number(option.slice(1)) : defaultSizes[letter];
    if (letter === '<' || letter === '>') isBigEndian = letter === '>';
    else if (size === undefined) {
      if (!skipsUnknown || !/[a-z\d]/i.test(letter))
        throw args.badArgumentError(1, `invalid format option '${letter}'`);
    } else if (size >= 2 ** 31) throw new LuaError('integral size overflow');
    else if (letter === '!') {
      if (size === 0 || (size & (size - 1)) !== 0)
        throw new LuaError(`alignment ${size} is not a power of 2`);
      alignmentMax = size;
    } else if (letter !== 'c' && size > integerBytesMax)
      throw new LuaError(`integral size ${size} is larger than limit of ${integerBytesMax}`);
    else {
      const alignment = letter === 'c' || size === 0 ? 1 : Math.min(size, alignmentMax);
      yield { letter, size, alignment, isBigEndian };
    }
  }
}

function countPadding(offset: number, { alignment }: Field): number {
  return (alignment - (offset & (alignment - 1))) & (alignment - 1);
}

function encodeNumber(value: number, { letter, size, isBigEndian }: Field): string {
  const bytes = Buffer.alloc(Math.max(size, 8));
  if (letter === 'f') bytes.writeFloatLE(value);
  else if (letter === 'd') bytes.writeDoubleLE(value);
  else bytes.writeBigUInt64LE(toUnsignedLong(value));
  const field = bytes.subarray(0, size);
  return (isBigEndian ? field.reverse() : field).toString('latin1');
}

function decodeNumber(text: string, { letter, size, isBigEndian }: Field): number {
  const bytes = Buffer.alloc(Math.max(size, 8));
  bytes.write(text, 'latin1');
  if (isBigEndian) bytes.subarray(0, size).reverse();
  if (letter === 'f') return bytes.readFloatLE();
  if (letter === 'd') return bytes.readDoubleLE();
  const value = bytes.readBigUInt64LE();
  if (letter === letter.toUpperCase()) return Number(value);
  // The sign is extended with a shift, whose count x86 takes modulo 64.
  const signBits = -1n << BigInt((size * 8 - 1) & 63);
  return Number(BigInt.asIntN(64, (value & signBits) === 0n ? value : value | signBits));
}

export function packStruct(given: LuaArguments): readonly LuaValue[] {
  // Redis reports a missing value as nil.
  const args = new LuaArguments('pack', [...given.values, undefined]);
  let [packed, position] = ['', 2];
  for (const field of parseFormat(given)) {
    const { letter, size } = field;
    packed += '\0'.repeat(countPadding(packed.length, field));
    if (letter === 'x') packed += '\0';
    else if (letter === 's') packed += `${args.string(position++)}\0`;
    else if (letter === 'c') {
      const text = args.string(position++);
      if (text.length < size) throw args.badArgumentError(position, 'string too short');
      packed += size === 0 ? text : text.slice(0, size);
    } else packed += encodeNumber(args.number(position++), field);
  }
  return [packed];
}

export function unpackStruct(args: LuaArguments): readonly LuaValue[] {
  args.string(1);
  const data = args.string(2);
  let offset = args.values[2] === undefined ? 0 : Number(toLong(args.number(3))) - 1;
  if (offset === -1) throw args.badArgumentError(3, 'offset must be 1 or greater');
  const take = (size: number): string => {
    if (offset < 0 || size < 0 || offset + size > data.length)
      throw args.badArgumentError(2, 'data string too short');
    offset += size;
    return data.slice(offset - size, offset);
  };
  const values: LuaValue[] = [];
  for (const field of parseFormat(args)) {
    const { letter, size } = field;
    take(countPadding(offset, field));
    const bytes = take(size);
    if (args.values.length + values.length + 2 > stackSlotsMax)
      throw new LuaError('stack overflow (too many results)');
    if (letter === 'f' || letter === 'd' || integerLetters.includes(letter))
      values.push(decodeNumber(bytes, field));
    else if (letter === 's') {
      const end = data.indexOf('\0', offset);
      if (end < 0) throw new LuaError('unfinished string in data');
      values.push(take(end + 1 - offset).slice(0, -1));
    } else if (letter === 'c') values.push(size > 0 ? bytes : take(toSize(values.pop())));
  }
  return [...values, offset + 1];
}

/** Converts the value before the option `c0` to the length of the string. */
function toSize(previous: LuaValue): number {
  const size = toNumber(previous);
  if (size === undefined) throw new LuaError("format 'c0' needs a previous size");
  return Number(toUnsignedLong(size));
}

export function measureStruct(args: LuaArguments): readonly LuaValue[] {
  let size = 0;
  for (const field of parseFormat(args, true)) {
    if (field.letter === 's') throw args.badArgumentError(1, "option 's' has no fixed size");
    if (field.letter === 'c' && field.size === 0)
      throw args.badArgumentError(1, "option 'c0' has no fixed size");
    size += countPadding(size, field) + field.size;
  }
  return [size];
}
