/**
 * The library functions that Redis adds to Lua and that need no keys: `bit`, `cjson`, `cmsgpack`,
 * `struct`, SHA-1 and random numbers. A new function needs an entry in `libraryFunctions`. A new
 * library must also be listed in lua-prelude.ts.
 */
import { createHash } from 'node:crypto';
import { decodeJson, defaultJsonSettings, encodeJson, type JsonSettings } from './lua-json.js';
import { packMsgpack, unpackMsgpack } from './lua-msgpack.js';
import { measureStruct, packStruct, unpackStruct } from './lua-struct.js';
import { LuaError, toInt, type LuaArguments, type LuaValue } from './lua-values.js';

/**
 * The mutable state of the library functions. Each script execution has its own state, so that
 * scripts cannot affect each other.
 */
export class LibraryState {
  readonly json: JsonSettings = { ...defaultJsonSettings };
  /** The settings of the functions that `cjson.new` has created, by their address. */
  readonly jsonSettingsByFunction = new Map<number, JsonSettings>();
  private randomState = 0n;

  constructor(seed: number) {
    this.setRandomSeed(seed);
  }

  setRandomSeed(seed: number): void {
    this.randomState = (BigInt(seed >>> 0) << 16n) | 0x330en;
  }

  /**
   * Returns a random number in the range [0, 1). The generator is POSIX's `lrand48`, so a seed
   * gives the same sequence as in Redis.
   */
  nextRandom(): number {
    this.randomState = BigInt.asUintN(48, this.randomState * 0x5deece66dn + 0xbn);
    return (Number(this.randomState >> 17n) % intMax) / intMax;
  }
}

interface LibraryContext {
  readonly library: LibraryState;
  /** The settings of the `cjson` instance that the called function belongs to. */
  readonly json: JsonSettings;
  /** Limits a result that can be much larger than the arguments. */
  readonly bytesMax: number;
  /** Throws LuaAbort if the script's time is over. Long loops must call it. */
  readonly checkTime: () => void;
}

/**
 * A Lua library function implemented in JavaScript, which returns its results or throws LuaError.
 */
type LibraryFunction = (args: LuaArguments, context: LibraryContext) => readonly LuaValue[];

const intMax = 2 ** 31 - 1;

export function sha1hex(text: string): string {
  return createHash('sha1').update(text, 'latin1').digest('hex');
}

function redisSha1hex(args: LuaArguments): readonly LuaValue[] {
  const { values } = args;
  if (values.length !== 1) throw new LuaError('wrong number of arguments');
  const isText = typeof values[0] === 'string' || typeof values[0] === 'number';
  return [sha1hex(isText ? args.string(1) : '')];
}

function mathRandom(args: LuaArguments, { library }: LibraryContext): readonly LuaValue[] {
  const [fraction, count] = [library.nextRandom(), args.values.length];
  if (count === 0) return [fraction];
  if (count > 2) throw new LuaError('wrong number of arguments');
  const [low, high] = [count === 1 ? 1 : toInt(args.number(1)), toInt(args.number(count))];
  if (low > high) throw args.badArgumentError(count, 'interval is empty');
  return [Math.floor(fraction * (high - low + 1)) + low];
}

function seedRandom(args: LuaArguments, { library }: LibraryContext): readonly LuaValue[] {
  library.setRandomSeed(toInt(args.number(1)));
  return [];
}

const float64Scratch = new DataView(new ArrayBuffer(8));

/**
 * Converts an argument to a 32-bit integer as Lua BitOp does. Adding 2^52 + 2^51 rounds the number
 * (half to even), and leaves the integer in the low 32 bits of the double.
 */
function readBitsArg(args: LuaArguments, position: number): number {
  float64Scratch.setFloat64(0, args.number(position) + (2 ** 52 + 2 ** 51));
  return float64Scratch.getInt32(4);
}

const createBitwiseFold =
  (combine: (left: number, right: number) => number): LibraryFunction =>
  (args) => {
    let bits = readBitsArg(args, 1);
    for (let at = args.values.length; at > 1; at--) bits = combine(bits, readBitsArg(args, at));
    return [bits];
  };

const createBitShiftFunction =
  (move: (bits: number, count: number) => number): LibraryFunction =>
  (args) => [move(readBitsArg(args, 1), readBitsArg(args, 2) & 31) | 0];

const swapBytes = (bits: number): number =>
  (bits << 24) | ((bits << 8) & 0xff_00_00) | ((bits >> 8) & 0xff_00) | (bits >>> 24);

function toHex(args: LuaArguments): readonly LuaValue[] {
  const digits = (readBitsArg(args, 1) >>> 0).toString(16).padStart(8, '0');
  const count = args.values.length < 2 ? 8 : readBitsArg(args, 2);
  const text = digits.slice(Math.max(0, 8 - Math.abs(count)));
  return [count < 0 ? text.toUpperCase() : text];
}

function checkOneArgument(args: LuaArguments): LuaArguments {
  if (args.values.length !== 1) throw args.badArgumentError(1, 'expected 1 argument');
  return args;
}

/**
 * Updates one cjson setting unless its argument is nil, and returns the setting's current value.
 */
type SettingAccessor = (args: LuaArguments, position: number, settings: JsonSettings) => LuaValue;
type SettingNameOfType<T> = {
  [K in keyof JsonSettings]: T extends JsonSettings[K] ? K : never;
}[keyof JsonSettings];

const createIntegerAccessor =
  (name: SettingNameOfType<number>, min: number, max = intMax): SettingAccessor =>
  (args, position, settings) => {
    if (args.values[position - 1] === undefined) return settings[name];
    const value = toInt(args.number(position));
    if (value < min || value > max)
      throw args.badArgumentError(1, `expected integer between ${min} and ${max}`);
    return (settings[name] = value);
  };

const createBooleanAccessor =
  (name: SettingNameOfType<boolean>): SettingAccessor =>
  (args, position, settings) => {
    const value = args.values[position - 1];
    if (value === undefined) return settings[name];
    if (typeof value === 'boolean') return (settings[name] = value);
    const choice = args.string(position);
    if (choice === 'null' && name === 'encodesInvalidNumbers') return (settings[name] = choice);
    if (choice !== 'on' && choice !== 'off')
      throw args.badArgumentError(position, `invalid option '${choice}'`);
    return (settings[name] = choice === 'on');
  };

const createSettingsFunction =
  (...options: readonly SettingAccessor[]): LibraryFunction =>
  (args, { json }) => {
    if (args.values.length > options.length)
      throw args.badArgumentError(options.length + 1, 'found too many arguments');
    return options.map((option, at) => option(args, at + 1, json));
  };

function readOffsetArg(args: LuaArguments, position: number): number {
  return args.values[position - 1] === undefined ? 0 : toInt(args.number(position));
}

function measureCpuSeconds(): readonly LuaValue[] {
  const { user, system } = process.cpuUsage();
  return [(user + system) / 1e6];
}

export const libraryFunctions: Readonly<Record<string, LibraryFunction>> = {
  'redis.sha1hex': redisSha1hex,
  'os.clock': measureCpuSeconds,
  'math.random': mathRandom,
  'math.randomseed': seedRandom,
  'bit.tobit': (args) => [readBitsArg(args, 1)],
  'bit.tohex': toHex,
  'bit.bnot': (args) => [~readBitsArg(args, 1)],
  'bit.bswap': (args) => [swapBytes(readBitsArg(args, 1))],
  'bit.band': createBitwiseFold((left, right) => left & right),
  'bit.bor': createBitwiseFold((left, right) => left | right),
  'bit.bxor': createBitwiseFold((left, right) => left ^ right),
  'bit.lshift': createBitShiftFunction((bits, count) => bits << count),
  'bit.rshift': createBitShiftFunction((bits, count) => bits >>> count),
  'bit.arshift': createBitShiftFunction((bits, count) => bits >> count),
  'bit.rol': createBitShiftFunction((bits, count) => (bits << count) | (bits >>> (32 - count))),
  'bit.ror': createBitShiftFunction((bits, count) => (bits >>> count) | (bits << (32 - count))),
  'struct.pack': packStruct,
  'struct.unpack': unpackStruct,
  'struct.size': measureStruct,
  'cmsgpack.pack': packMsgpack,
  'cmsgpack.unpack': (args, { checkTime }) => unpackMsgpack(args.string(1), 0, 0, checkTime),
  'cmsgpack.unpack_one': (args, { checkTime }) =>
    unpackMsgpack(args.string(1), 1, readOffsetArg(args, 2), checkTime),
  'cmsgpack.unpack_limit': (args, { checkTime }) =>
    unpackMsgpack(args.string(1), toInt(args.number(2)), readOffsetArg(args, 3), checkTime),
  'cjson.encode': (args, { json, bytesMax }) => [
    encodeJson(checkOneArgument(args).values[0], json, bytesMax),
  ],
  'cjson.decode': (args, { json, checkTime }) => [
    decodeJson(checkOneArgument(args).string(1), json, checkTime),
  ],
  'cjson.encode_sparse_array': createSettingsFunction(
    createBooleanAccessor('convertsSparse'),
    createIntegerAccessor('sparseRatio', 0),
    createIntegerAccessor('sparseSafe', 0),
  ),
  'cjson.encode_max_depth': createSettingsFunction(createIntegerAccessor('encodeDepthMax', 1)),
  'cjson.decode_max_depth': createSettingsFunction(createIntegerAccessor('decodeDepthMax', 1)),
  'cjson.encode_number_precision': createSettingsFunction(createIntegerAccessor('digits', 1, 14)),
  'cjson.encode_keep_buffer': createSettingsFunction(createBooleanAccessor('keepsBuffer')),
  'cjson.encode_invalid_numbers': createSettingsFunction(
    createBooleanAccessor('encodesInvalidNumbers'),
  ),
  'cjson.decode_invalid_numbers': createSettingsFunction(
    createBooleanAccessor('decodesInvalidNumbers'),
  ),
};
