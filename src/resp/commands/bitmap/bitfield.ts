/**
 * BITFIELD and BITFIELD_RO, which treat a string as an array of integers of arbitrary bit width.
 */
import type { Keyspace } from '../../../shard/values/keyspace.js';
import { longIn, parseLong, syntaxError, upper } from '../../protocol/arguments.js';
import { CommandError, type SlotCommand } from '../../command.js';
import { array, integer, nil, type Reply } from '../../protocol/reply.js';
import { bitAt, bitPlaceIn, setBitAt } from './bits.js';
import { createCommandBuilder, none } from '../support/command-builder.js';
import { keepExpiry, padded } from '../support/strings.js';

const define = createCommandBuilder('bitmap');

interface Field {
  readonly isSigned: boolean;
  readonly bits: number;
  /** The offset of the field's first bit in the string. */
  readonly at: number;
}

/** The overflow policy, which decides what happens to a number that does not fit its field. */
type Overflow = 'WRAP' | 'SAT' | 'FAIL';

interface FieldOperation {
  readonly kind: 'GET' | 'SET' | 'INCRBY';
  readonly field: Field;
  readonly operand: bigint;
  readonly overflow: Overflow;
}

const wordsOf = { GET: 3, SET: 4, INCRBY: 4, OVERFLOW: 2 } as const;

function operationsIn(words: readonly Buffer[]): readonly FieldOperation[] {
  const operations: FieldOperation[] = [];
  let overflow: Overflow = 'WRAP';
  for (let at = 0; at < words.length;) {
    const kind = upper(words[at]);
    if (!isKind(kind) || at + wordsOf[kind] > words.length) throw new CommandError(syntaxError);
    if (kind === 'OVERFLOW') overflow = overflowIn(words[at + 1]);
    else {
      const field = fieldIn(words[at + 1], words[at + 2]);
      const operand = kind === 'GET' ? 0n : longIn(words[at + 3]);
      operations.push({ kind, field, operand, overflow });
    }
    at += wordsOf[kind];
  }
  return operations;
}

function isKind(name: string): name is keyof typeof wordsOf {
  return Object.hasOwn(wordsOf, name);
}

function overflowIn(word: Buffer | undefined): Overflow {
  const name = upper(word);
  if (name === 'WRAP' || name === 'SAT' || name === 'FAIL') return name;
  throw new CommandError('ERR Invalid OVERFLOW type specified');
}

function fieldIn(type: Buffer | undefined, place: Buffer | undefined): Field {
  const text = type?.toString('latin1') ?? '';
  const bits = Number(parseLong(text.slice(1)) ?? 0);
  const isSigned = text.startsWith('i');
  if (!/^[iu]/.test(text) || bits < 1 || bits > (isSigned ? 64 : 63))
    throw new CommandError(
      'ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.',
    );
  return { isSigned, bits, at: bitPlaceIn(place, bits) };
}

function read(value: Buffer, { isSigned, bits, at }: Field): bigint {
  let number = 0n;
  for (let bit = at; bit < at + bits; bit++) number = number * 2n + BigInt(bitAt(value, bit));
  return isSigned ? BigInt.asIntN(bits, number) : number;
}

function write(value: Buffer, { bits, at }: Field, number: bigint): void {
  let rest = BigInt.asUintN(bits, number);
  for (let bit = at + bits - 1; bit >= at; bit--, rest /= 2n)
    setBitAt(value, bit, rest % 2n === 1n ? 1 : 0);
}

/**
 * Applies the overflow policy to a number. Returns undefined if the number does not fit and the
 * policy is FAIL.
 */
function fitted(number: bigint, field: Field, overflow: Overflow): bigint | undefined {
  const { isSigned, bits } = field;
  const span = 2n ** BigInt(bits);
  const [least, most] = isSigned ? [-span / 2n, span / 2n - 1n] : [0n, span - 1n];
  if (number >= least && number <= most) return number;
  if (overflow === 'FAIL') return undefined;
  if (overflow === 'SAT') return number < least ? least : most;
  return isSigned ? BigInt.asIntN(bits, number) : BigInt.asUintN(bits, number);
}

function carryOut(value: Buffer, { kind, field, operand, overflow }: FieldOperation): Reply {
  const old = read(value, field);
  if (kind === 'GET') return integer(old);
  // For an unsigned field, Redis reads a negative operand as an unsigned 64-bit number, so the
  // operand overflows instead of underflowing.
  const given = field.isSigned ? operand : BigInt.asUintN(64, operand);
  const wanted = fitted(kind === 'SET' ? given : old + operand, field, overflow);
  if (wanted === undefined) return nil;
  write(value, field, wanted);
  return integer(kind === 'SET' ? old : wanted);
}

function bitfield([key = none, ...words]: readonly Buffer[], keys: Keyspace): Reply {
  const operations = operationsIn(words);
  const written = operations.filter(({ kind }) => kind !== 'GET').map(({ field }) => field);
  const old = keys.find(key, 'string') ?? none;
  if (written.length === 0) return array(operations.map((each) => carryOut(old, each)));
  const bits = Math.max(...written.map(({ at, bits }) => at + bits));
  const value = padded(old, Math.ceil(bits / 8));
  const replies = operations.map((each) => carryOut(value, each));
  keepExpiry(keys, key, value);
  return array(replies);
}

function bitfieldRo(words: readonly Buffer[], keys: Keyspace): Reply {
  if (operationsIn(words.slice(1)).some(({ kind }) => kind !== 'GET'))
    throw new CommandError('ERR BITFIELD_RO only supports the GET subcommand');
  return bitfield(words, keys);
}

export const bitFieldCommands: readonly SlotCommand[] = [
  define.write('bitfield', -2, bitfield),
  define.read('bitfield_ro', -2, bitfieldRo),
];
