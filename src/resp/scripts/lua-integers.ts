/**
 * Makes Lua's standard library convert numbers to C integers as it does in Redis. In WebAssembly a
 * `long` has 32 bits, too few for a time in milliseconds. This file therefore wraps each function
 * that takes or returns a C integer. The wrapper converts the numbers that do not fit, and then
 * calls the original function. math.random is in lua-library.ts.
 */
import { luaTypeTags, type CFunction, type LuaMachine } from './lua-machine.js';
import { LuaError, toInt, toLong, toUnsignedLong } from './lua-values.js';

const intMax = 2 ** 31 - 1;
const unsignedLongMax = 2n ** 64n - 1n;

/**
 * Clamps a string position to 2^30 in either direction. All positions beyond the longest possible
 * string behave the same.
 */
function clampStringPosition(value: number): number {
  return Math.max(-(2 ** 30), Math.min(2 ** 30, Number(toLong(value))));
}

/**
 * Lists each wrapped Lua function with its integer conversion and the range of arguments to
 * convert.
 */
const argumentConversions: readonly (readonly [
  path: string,
  convert: (value: number) => number,
  first: number,
  last: number,
])[] = [
  ['string.sub', clampStringPosition, 2, 3],
  ['string.byte', clampStringPosition, 2, 3],
  ['string.find', clampStringPosition, 3, 3],
  ['string.match', clampStringPosition, 3, 3],
  ['string.char', toInt, 1, Infinity],
  ['string.rep', toInt, 2, 2],
  ['string.gsub', toInt, 4, 4],
  ['table.concat', toInt, 3, 4],
  ['table.remove', toInt, 2, 2],
  ['math.ldexp', toInt, 2, 2],
  ['select', toInt, 1, 1],
  ['error', toInt, 2, 2],
];

export function install64BitIntegerWrappers(machine: LuaMachine): void {
  const convertAt = (state: number, index: number, convert = toInt): number | undefined => {
    const value = machine.readNumber(state, index);
    if (value === undefined) return undefined;
    if (Math.abs(value) < 2 ** 30) return value | 0;
    machine.replaceStackValue(state, index, convert(value));
    return convert(value);
  };
  for (const [path, convert, first, last] of argumentConversions)
    machine.wrap(path, (state, original) => {
      const end = Math.min(last, machine.getStackSize(state));
      for (let index = first; index <= end; index++) convertAt(state, index, convert);
      return original(state);
    });
  machine.wrap('table.insert', (state, original) => {
    if (machine.getStackSize(state) === 3) convertAt(state, 2);
    return original(state);
  });
  machine.wrap('unpack', (state, original) => {
    const [first = 1, last] = [convertAt(state, 2), convertAt(state, 3)];
    // Lua's own `unpack` counts its results in an `int`, and writes beyond the stack if that count
    // overflows.
    if ((last ?? 2 ** 30) - first >= intMax) throw new LuaError('too many results to unpack');
    return original(state);
  });
  machine.wrap('tonumber', (state, original) => {
    const slot = machine.getStackSlotAddress(state, 1);
    const isOneString =
      machine.getStackSize(state) === 1 && machine.getType(slot) === luaTypeTags.string;
    // The build's `strtod` is slow, because it emulates floats of 128 bits.
    const integer = isOneString ? machine.parseDigits(slot) : undefined;
    if (integer !== undefined) {
      machine.pushNumber(state, integer);
      return 1;
    }
    const base = convertAt(state, 2) ?? 10;
    const count = original(state);
    if (base === 10 || machine.readNumber(state, -1) === undefined) return count;
    // Lua's own `tonumber` has already validated the digits, and has converted a numeric first
    // argument to a string. The string is parsed again here with 64 bits.
    machine.pushNumber(state, parseUnsignedLong(machine.readString(state, 1), base));
    return 1;
  });
  machine.wrap('string.format', (state, original) => wrapStringFormat(machine, state, original));
}

/**
 * Parses valid digits like C's `strtoul`: a value that is too large saturates, and a negative value
 * wraps around.
 */
function parseUnsignedLong(text: string, base: number): number {
  const [, sign, digits = ''] =
    (base === 16 ? /([-+]?)(?:0x)?(\w+)/i : /([-+]?)(\w+)/).exec(text) ?? [];
  let value = 0n;
  for (const digit of digits) {
    value = value * BigInt(base) + BigInt(parseInt(digit, 36) || 0);
    if (value > unsignedLongMax) return Number(unsignedLongMax);
  }
  return Number(BigInt.asUintN(64, sign === '-' ? -value : value));
}

const formatSpecifierPattern = /%(?:%|([-+ #0]{0,5})(\d{0,2})(?:\.(\d{0,2}))?([^]))/g;

interface FormatSpecifier {
  readonly flags: string;
  readonly width: number;
  readonly precision: number | undefined;
  readonly conversion: string;
}

/**
 * Wraps `string.format`. If Lua's own function would truncate an integer to 32 bits, the wrapper
 * formats the integers and passes them on as `%s` strings.
 */
function wrapStringFormat(machine: LuaMachine, state: number, original: CFunction): number {
  const template = machine.readString(state, 1);
  // The flag `#` always takes the slow path, because this build's C library pads `%#0o` wrongly.
  let isOriginalCorrect = !template.includes('#');
  for (let at = machine.getStackSize(state); isOriginalCorrect && at > 1; at--) {
    const value = machine.readNumber(state, at) ?? 0;
    isOriginalCorrect = value >= 0 && value <= intMax;
  }
  if (isOriginalCorrect) return original(state);
  let index = 1;
  const widened = template.replace(
    formatSpecifierPattern,
    (whole, flags: string, width: string, precision: string | undefined, conversion?: string) => {
      if (conversion === undefined) return whole;
      index++;
      const value = 'diouxX'.includes(conversion) ? machine.readNumber(state, index) : undefined;
      if (value === undefined) return whole;
      const digits = precision === undefined ? undefined : Number(precision);
      const text = formatLong(value, {
        flags,
        width: Number(width),
        precision: digits,
        conversion,
      });
      machine.replaceStackValue(state, index, text);
      return '%s';
    },
  );
  if (widened !== template) machine.replaceStackValue(state, 1, widened);
  return original(state);
}

/** Formats like C's `printf` with `%ld`, `%lo`, `%lu` or `%lx`. */
function formatLong(
  number: number,
  { flags, width, precision, conversion }: FormatSpecifier,
): string {
  const isSigned = conversion === 'd' || conversion === 'i';
  const value = isSigned ? toLong(number) : toUnsignedLong(number);
  const base = { o: 8, x: 16, X: 16 }[conversion] ?? 10;
  let digits = value === 0n ? '' : (value < 0n ? -value : value).toString(base);
  digits = digits.padStart(precision ?? 1, '0');
  let prefix = '';
  if (isSigned) prefix = value < 0n ? '-' : (['+', ' '].find((sign) => flags.includes(sign)) ?? '');
  else if (flags.includes('#') && base === 16 && value !== 0n) prefix = '0x';
  else if (flags.includes('#') && base === 8 && !digits.startsWith('0')) prefix = '0';
  const isLeftAligned = flags.includes('-');
  if (flags.includes('0') && !isLeftAligned && precision === undefined)
    digits = digits.padStart(width - prefix.length, '0');
  const text = conversion === 'X' ? (prefix + digits).toUpperCase() : prefix + digits;
  return isLeftAligned ? text.padEnd(width) : text.padStart(width);
}
