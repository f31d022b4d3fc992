/**
 * Parses the arguments of the commands that take `FIELDS numfields field ...`. Redis has three
 * grammars for them, each with its own error messages.
 */
import { fieldExpiryMsMax } from '../../../shard/values/hash-value.js';
import {
  arityError,
  parseCountArg,
  parseLongArg,
  syntaxError,
  toUpperCase,
} from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { invalidExpiryError, parseExpiryTime, type ExpiryOptions } from '../support/expiry-time.js';

const repeatedFieldsError = 'ERR FIELDS keyword specified multiple times';
/** A condition may be repeated. This limits the repetitions, because the parser does not yield. */
const conditionsMax = 1000;

/** Parses a field's expiry to Unix milliseconds. The result is at least 1. */
export function parseFieldExpiry(arg: Buffer | undefined, options: ExpiryOptions): number {
  if (arg === undefined) throw new CommandError('ERR missing expire time');
  if (parseLongArg(arg) < 0n) throw new CommandError('ERR invalid expire time, must be >= 0');
  const expiresAtMs = parseExpiryTime(arg, options);
  if (expiresAtMs > fieldExpiryMsMax) throw invalidExpiryError(options.command);
  return expiresAtMs;
}

/** Returns the fields of a command without options, such as `HTTL key FIELDS 1 field`. */
export function parseFieldList(args: readonly Buffer[]): readonly Buffer[] {
  if (toUpperCase(args[1]) !== 'FIELDS')
    throw new CommandError('ERR Mandatory argument FIELDS is missing or not at the right position');
  const count = parseCountArg(args[2], 1, 'ERR Number of fields must be a positive integer');
  if (count !== args.length - 3)
    throw new CommandError('ERR The `numfields` parameter must match the number of arguments');
  return args.slice(3);
}

function takeArguments(args: readonly Buffer[], start: number, count: number): readonly Buffer[] {
  if (start + count > args.length) throw new CommandError('ERR wrong number of arguments');
  return args.slice(start, start + count);
}

function unknownArgumentError(arg: Buffer | undefined): CommandError {
  return new CommandError(`ERR unknown argument: ${arg?.toString('latin1', 0, 128) ?? ''}`);
}

function requireFields(fields: readonly Buffer[] | undefined): readonly Buffer[] {
  if (fields === undefined) throw new CommandError('ERR missing FIELDS argument');
  return fields;
}

/** Parses what follows the key and the time in HEXPIRE and its variants. */
export function parseExpireArguments(args: readonly Buffer[]): {
  readonly fields: readonly Buffer[];
  readonly condition: string | undefined;
} {
  let fields: readonly Buffer[] | undefined;
  const conditions: string[] = [];
  for (let index = 2; index < args.length; index++) {
    const name = toUpperCase(args[index]);
    if (['NX', 'XX', 'GT', 'LT'].includes(name) && conditions.push(name) <= conditionsMax) continue;
    if (name !== 'FIELDS') throw unknownArgumentError(args[index]);
    if (fields !== undefined) throw new CommandError(repeatedFieldsError);
    if (index + 2 >= args.length)
      throw new CommandError('ERR FIELDS requires at least numfields and one field argument');
    const countError = 'ERR Parameter `numFields` should be greater than 0';
    fields = takeArguments(args, index + 2, parseCountArg(args[index + 1], 1, countError));
    index += 1 + fields.length;
  }
  const parsed = { fields: requireFields(fields), condition: conditions[0] };
  if (new Set(conditions).size > 1)
    throw new CommandError('ERR Multiple condition flags specified');
  return parsed;
}

export interface FieldOptions {
  /** The names of the fields. In HSETEX, each is followed by its value. */
  fields: readonly Buffer[];
  /** The new expiry in Unix ms, 0 for PERSIST, or 'keep' for KEEPTTL. */
  expiry?: number | 'keep';
  /** True for FXX, and false for FNX. */
  mustFieldsExist?: boolean;
  /** True for XX, and false for NX. These two options come from Valkey. */
  mustKeyExist?: boolean;
}

/** Parses what follows the key in HGETEX or HSETEX. */
export function parseFieldOptions(
  command: 'hgetex' | 'hsetex',
  args: readonly Buffer[],
  nowMs: number,
): FieldOptions {
  const isSet = command === 'hsetex';
  // Each of the two commands has one expiry option that takes no time argument.
  const [flagName, flagExpiry] = isSet ? ['KEEPTTL', 'keep' as const] : ['PERSIST', 0];
  const options: Partial<FieldOptions> = {};
  for (let index = 1; index < args.length; index++) {
    const name = toUpperCase(args[index]);
    const form = (['EX', 'PX', 'EXAT', 'PXAT'] as const).find((each) => each === name);
    if (name === 'FIELDS') {
      if (options.fields !== undefined) throw new CommandError(repeatedFieldsError);
      if (index + 1 === args.length) throw arityError(command);
      const count = parseCountArg(args[index + 1], 1, 'ERR invalid number of fields');
      options.fields = takeArguments(args, index + 2, isSet ? 2 * count : count);
      index += 1 + options.fields.length;
    } else if (form !== undefined || name === flagName) {
      if (options.expiry !== undefined) throw onlyOneError(`EX, PX, EXAT, PXAT or ${flagName}`);
      options.expiry =
        form === undefined ? flagExpiry : parseFieldExpiry(args[++index], { form, nowMs, command });
    } else if (!isSet || !addCondition(options, name)) throw unknownArgumentError(args[index]);
  }
  return { ...options, fields: requireFields(options.fields) };
}

/** Records a condition of HSETEX. Returns false if `name` is not a condition. */
function addCondition(options: Partial<FieldOptions>, name: string): boolean {
  if (name === 'FXX' || name === 'FNX') {
    if (options.mustFieldsExist !== undefined) throw onlyOneError('FXX or FNX');
    options.mustFieldsExist = name === 'FXX';
  } else if (name === 'XX' || name === 'NX') {
    if (options.mustKeyExist !== undefined) throw new CommandError(syntaxError);
    options.mustKeyExist = name === 'XX';
  } else return false;
  return true;
}

function onlyOneError(names: string): CommandError {
  return new CommandError(`ERR Only one of ${names} arguments can be specified`);
}
