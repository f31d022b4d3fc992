/**
 * The JavaScript representation of Lua values, on which library functions such as `cjson.encode` work,
 * and Lua's conversion rules.
 */
import { formatWithPrecision } from '../protocol/reply.js';

/**
 * A Lua value. Strings hold one character per byte, `undefined` is nil, and `null` is `cjson.null`.
 */
export type LuaValue = string | number | boolean | null | undefined | LuaTable | OpaqueLuaValue;
export interface LuaTable extends ReadonlyMap<LuaValue, LuaValue> {}

/** A value whose content stays in Lua. The type is 'table' for a table that is nested too deeply or contains itself. */
export interface OpaqueLuaValue {
  readonly type: 'function' | 'thread' | 'table';
}

/** A library function throws LuaError to raise an error in the calling script. */
export class LuaError extends Error {
  override readonly name = 'LuaError';
  /** Lua's error level: 2 adds the line of the script that called the function, and 0 adds nothing. */
  readonly level: 0 | 2;

  constructor(message: string, { level = 2 }: { readonly level?: 0 | 2 } = {}) {
    super(message);
    this.level = level;
  }
}

/**
 * Ends a script at once. The script cannot catch it, because it unwinds the interpreter without
 * Lua's knowledge.
 */
export class LuaAbort extends Error {
  override readonly name = 'LuaAbort';
}

/** The size limit of a value that is copied out of Lua. */
export const copiedValueBytesMax = 64 * 2 ** 20;
/**
 * The memory limit of an interpreter. It holds two strings of the maximum size, and the temporary copy
 * through which each enters Lua.
 */
export const memoryBytesMax = 144 * 2 ** 20;

/** The number of values that the Lua stack of a C function can hold (`LUAI_MAXCSTACK`). */
export const stackSlotsMax = 8000;

export const isTable = (value: LuaValue): value is LuaTable => value instanceof Map;

/** Returns a Lua table that holds the values at the indexes 1, 2 and so on. */
export function toLuaArray(values: readonly LuaValue[]): LuaTable {
  const table = new Map<LuaValue, LuaValue>();
  for (const value of values) table.set(table.size + 1, value);
  return table;
}

/** Returns a value's type name, as Lua's `type` function does. */
export function getLuaTypeName(value: LuaValue): string {
  if (value === undefined) return 'nil';
  if (value === null) return 'userdata';
  if (isTable(value)) return 'table';
  return typeof value === 'object' ? value.type : typeof value;
}

/** Formats a number like C's `%.14g`, as Lua does when it converts a number to a string. */
export function formatNumber(value: number, digits = 14): string {
  return Object.is(value, -0) ? '-0' : formatWithPrecision(value, digits);
}

const numberPattern = /([-+]?)(0x[\da-f]+|(?:\d+\.?\d*|\.\d+)(?:e[-+]?\d+)?|inf(?:inity)?|nan)/iy;

/**
 * Parses the number at the given offset like C's `strtod`, except that hexadecimal fractions are
 * not supported.
 */
export function scanNumber(text: string, at: number): { value: number; end: number } | undefined {
  numberPattern.lastIndex = at;
  const [, sign, digits] = numberPattern.exec(text) ?? [];
  if (digits === undefined) return undefined;
  const size = /^i/i.test(digits) ? Infinity : Number(digits);
  return { value: sign === '-' ? -size : size, end: numberPattern.lastIndex };
}

/** Converts a value to a number. Like Lua, this function also accepts numeric strings. */
export function toNumber(value: LuaValue): number | undefined {
  if (typeof value !== 'string') return typeof value === 'number' ? value : undefined;
  const text = value.trim();
  const found = scanNumber(text, 0);
  return found?.end === text.length ? found.value : undefined;
}

/**
 * Converts like C's cast to a 64-bit `long` on x86: the fraction is dropped, and an out-of-range
 * value becomes the minimum.
 */
export function toLong(value: number): bigint {
  return Math.abs(value) < 2 ** 63 ? BigInt(Math.trunc(value)) : -(2n ** 63n);
}

/** Converts like C's cast to a 64-bit `unsigned long` on x86. */
export function toUnsignedLong(value: number): bigint {
  if (value >= 2 ** 63) return value < 2 ** 64 ? BigInt(value) : 0n;
  return BigInt.asUintN(64, toLong(value));
}

/** Converts like `luaL_checkint` on a 64-bit machine, which keeps the low 32 bits of the `long`. */
export function toInt(value: number): number {
  return Math.abs(value) < 2 ** 63 ? value | 0 : 0;
}

/**
 * The arguments of a library function, numbered from 1. An invalid argument raises the same error
 * as in Lua's built-in functions.
 */
export class LuaArguments {
  readonly values: readonly LuaValue[];
  private readonly functionName: string;

  constructor(functionName: string, values: readonly LuaValue[]) {
    this.functionName = functionName;
    this.values = values;
  }

  /** Returns the argument at a position as a number. Throws LuaError if it is not numeric. */
  number(position: number): number {
    const number = toNumber(this.values[position - 1]);
    if (number === undefined) throw this.wrongTypeError(position, 'number');
    return number;
  }

  /**
   * Returns the argument at a position as a string. Throws LuaError unless it is a string or a
   * number.
   */
  string(position: number): string {
    const value = this.values[position - 1];
    if (typeof value === 'number') return formatNumber(value);
    if (typeof value === 'string') return value;
    throw this.wrongTypeError(position, 'string');
  }

  badArgumentError(position: number, problem: string): LuaError {
    return new LuaError(`bad argument #${position} to '${this.functionName}' (${problem})`);
  }

  private wrongTypeError(position: number, expected: string): LuaError {
    const found =
      position > this.values.length ? 'no value' : getLuaTypeName(this.values[position - 1]);
    return this.badArgumentError(position, `${expected} expected, got ${found}`);
  }
}
