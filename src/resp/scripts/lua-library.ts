/**
 * The library functions that Redis adds to Lua and that need no keys: `bit`, `cjson`, SHA-1 and
 * random numbers. These functions run in the Lua thread and never yield, so a script can call them
 * anywhere. A new function needs an entry in `library`, and a new library also needs its name in
 * the prelude.
 */
import { createHash } from 'node:crypto';
import { decodeJson, defaultJsonSettings, encodeJson, type JsonSettings } from './lua-json.js';
import { LuaError, toInt, type LuaArguments, type LuaValue } from './lua-values.js';

/**
 * The mutable state of the library functions. Each script execution has its own state, so that
 * scripts cannot affect each other (D64).
 */
export class LibraryState {
  readonly json: JsonSettings = { ...defaultJsonSettings };
  private random = 0n;

  constructor(seed: number) {
    this.seed(seed);
  }

  seed(seed: number): void {
    this.random = (BigInt(seed >>> 0) << 16n) | 0x330en;
  }

  /**
   * Returns a random number in the range [0, 1). The generator is POSIX's `lrand48`, so a seed
   * gives the same sequence as in Redis.
   */
  nextRandom(): number {
    this.random = BigInt.asUintN(48, this.random * 0x5deece66dn + 0xbn);
    return (Number(this.random >> 17n) % intMax) / intMax;
  }
}

/**
 * A Lua library function implemented in JavaScript, which returns its results or throws LuaError.
 */
type LibraryFunction = (given: LuaArguments, state: LibraryState) => readonly LuaValue[];

const intMax = 2 ** 31 - 1;

export function sha1hex(text: string): string {
  return createHash('sha1').update(text, 'latin1').digest('hex');
}

function hash(given: LuaArguments): readonly LuaValue[] {
  const { values } = given;
  if (values.length !== 1) throw new LuaError('wrong number of arguments');
  const isText = typeof values[0] === 'string' || typeof values[0] === 'number';
  return [sha1hex(isText ? given.string(1) : '')];
}

function random(given: LuaArguments, state: LibraryState): readonly LuaValue[] {
  const [fraction, count] = [state.nextRandom(), given.values.length];
  if (count === 0) return [fraction];
  if (count > 2) throw new LuaError('wrong number of arguments');
  const [low, high] = [count === 1 ? 1 : toInt(given.number(1)), toInt(given.number(count))];
  if (low > high) throw given.error(count, 'interval is empty');
  return [Math.floor(fraction * (high - low + 1)) + low];
}

function seedRandom(given: LuaArguments, state: LibraryState): readonly LuaValue[] {
  state.seed(toInt(given.number(1)));
  return [];
}

const double = new DataView(new ArrayBuffer(8));

/** Converts like Lua BitOp: adding 2^52 + 2^51 rounds to the nearest even integer, and leaves it in the low bits. */
function bitsAt(given: LuaArguments, position: number): number {
  double.setFloat64(0, given.number(position) + (2 ** 52 + 2 ** 51));
  return double.getInt32(4);
}

const folding =
  (combine: (left: number, right: number) => number): LibraryFunction =>
  (given) => {
    let bits = bitsAt(given, 1);
    for (let at = given.values.length; at > 1; at--) bits = combine(bits, bitsAt(given, at));
    return [bits];
  };

const shifting =
  (move: (bits: number, count: number) => number): LibraryFunction =>
  (given) => [move(bitsAt(given, 1), bitsAt(given, 2) & 31) | 0];

const swap = (bits: number): number =>
  (bits << 24) | ((bits << 8) & 0xff_00_00) | ((bits >> 8) & 0xff_00) | (bits >>> 24);

function hex(given: LuaArguments): readonly LuaValue[] {
  const digits = (bitsAt(given, 1) >>> 0).toString(16).padStart(8, '0');
  const count = given.values.length < 2 ? 8 : bitsAt(given, 2);
  const text = digits.slice(Math.max(0, 8 - Math.abs(count)));
  return [count < 0 ? text.toUpperCase() : text];
}

function checkOneArgument(given: LuaArguments): LuaArguments {
  if (given.values.length !== 1) throw given.error(1, 'expected 1 argument');
  return given;
}

/**
 * Updates one cjson setting unless its argument is nil, and returns the setting's current value.
 */
type Option = (given: LuaArguments, position: number, settings: JsonSettings) => LuaValue;
type Setting<T> = {
  [K in keyof JsonSettings]: T extends JsonSettings[K] ? K : never;
}[keyof JsonSettings];

const integerOption =
  (name: Setting<number>, min: number, max = intMax): Option =>
  (given, position, settings) => {
    if (given.values[position - 1] === undefined) return settings[name];
    const value = toInt(given.number(position));
    if (value < min || value > max)
      throw given.error(1, `expected integer between ${min} and ${max}`);
    return (settings[name] = value);
  };

const switchOption =
  (name: Setting<boolean>): Option =>
  (given, position, settings) => {
    const value = given.values[position - 1];
    if (value === undefined) return settings[name];
    if (typeof value === 'boolean') return (settings[name] = value);
    const word = given.string(position);
    if (word === 'null' && name === 'encodesInvalidNumbers') return (settings[name] = word);
    if (word !== 'on' && word !== 'off') throw given.error(position, `invalid option '${word}'`);
    return (settings[name] = word === 'on');
  };

const configuring =
  (...options: readonly Option[]): LibraryFunction =>
  (given, { json }) => {
    if (given.values.length > options.length)
      throw given.error(options.length + 1, 'found too many arguments');
    return options.map((option, at) => option(given, at + 1, json));
  };

export const library: Readonly<Record<string, LibraryFunction>> = {
  'redis.sha1hex': hash,
  'math.random': random,
  'math.randomseed': seedRandom,
  'bit.tobit': (given) => [bitsAt(given, 1)],
  'bit.tohex': hex,
  'bit.bnot': (given) => [~bitsAt(given, 1)],
  'bit.bswap': (given) => [swap(bitsAt(given, 1))],
  'bit.band': folding((left, right) => left & right),
  'bit.bor': folding((left, right) => left | right),
  'bit.bxor': folding((left, right) => left ^ right),
  'bit.lshift': shifting((bits, count) => bits << count),
  'bit.rshift': shifting((bits, count) => bits >>> count),
  'bit.arshift': shifting((bits, count) => bits >> count),
  'bit.rol': shifting((bits, count) => (bits << count) | (bits >>> (32 - count))),
  'bit.ror': shifting((bits, count) => (bits >>> count) | (bits << (32 - count))),
  'cjson.encode': (given, { json }) => [encodeJson(checkOneArgument(given).values[0], json)],
  'cjson.decode': (given, { json }) => [decodeJson(checkOneArgument(given).string(1), json)],
  'cjson.encode_sparse_array': configuring(
    switchOption('convertsSparse'),
    integerOption('sparseRatio', 0),
    integerOption('sparseSafe', 0),
  ),
  'cjson.encode_max_depth': configuring(integerOption('encodeDepthMax', 1)),
  'cjson.decode_max_depth': configuring(integerOption('decodeDepthMax', 1)),
  'cjson.encode_number_precision': configuring(integerOption('digits', 1, 14)),
  'cjson.encode_keep_buffer': configuring(switchOption('keepsBuffer')),
  'cjson.encode_invalid_numbers': configuring(switchOption('encodesInvalidNumbers')),
  'cjson.decode_invalid_numbers': configuring(switchOption('decodesInvalidNumbers')),
};
