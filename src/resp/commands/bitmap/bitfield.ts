/**
 * BITFIELD and BITFIELD_RO, which treat a string as an array of integers of arbitrary bit width.
 */
import { noBytes } from '../../../runtime/bytes.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import type { WorkMeter } from '../../../shard/values/work-meter.js';
import type { SlotCommand } from '../../definition/command.js';
import { parseLongArg, parseLong, syntaxError, toUpperCase } from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { array, integer, nil, type Reply } from '../../protocol/reply.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { makeWritable, overwriteString, setKeepingExpiry, skimString } from '../support/strings.js';
import { readBit, parseBitOffset, writeBit } from './bits.js';

const define = createCommandBuilder('bitmap');

interface IntegerField {
  readonly isSigned: boolean;
  readonly bits: number;
  /** The offset of the field's first bit in the string. */
  readonly bitOffset: number;
}

/** The overflow policy, which decides what happens to a number that does not fit its field. */
type OverflowPolicy = 'WRAP' | 'SAT' | 'FAIL';

interface FieldOperation {
  readonly kind: 'GET' | 'SET' | 'INCRBY';
  readonly field: IntegerField;
  readonly operand: bigint;
  readonly overflow: OverflowPolicy;
}

const operationArities = { GET: 3, SET: 4, INCRBY: 4, OVERFLOW: 2 } as const;

/** The `WorkMeter` cost of one operation, which reads and writes its field bit by bit. */
const operationUnits = 4;

async function parseOperations(
  args: readonly Buffer[],
  work: WorkMeter,
): Promise<readonly FieldOperation[]> {
  const operations: FieldOperation[] = [];
  let overflow: OverflowPolicy = 'WRAP';
  for (let index = 0; index < args.length;) {
    if (work.charge()) await work.pause();
    const kind = toUpperCase(args[index]);
    if (!isOperationName(kind) || index + operationArities[kind] > args.length)
      throw new CommandError(syntaxError);
    if (kind === 'OVERFLOW') overflow = parseOverflow(args[index + 1]);
    else {
      const field = parseField(args[index + 1], args[index + 2]);
      const operand = kind === 'GET' ? 0n : parseLongArg(args[index + 3]);
      operations.push({ kind, field, operand, overflow });
    }
    index += operationArities[kind];
  }
  return operations;
}

function isOperationName(name: string): name is keyof typeof operationArities {
  return Object.hasOwn(operationArities, name);
}

function parseOverflow(arg: Buffer | undefined): OverflowPolicy {
  const name = toUpperCase(arg);
  if (name === 'WRAP' || name === 'SAT' || name === 'FAIL') return name;
  throw new CommandError('ERR Invalid OVERFLOW type specified');
}

function parseField(type: Buffer | undefined, offsetArg: Buffer | undefined): IntegerField {
  const text = type?.toString('latin1') ?? '';
  const bits = Number(parseLong(text.slice(1)) ?? 0);
  const isSigned = text.startsWith('i');
  if (!/^[iu]/.test(text) || bits < 1 || bits > (isSigned ? 64 : 63))
    throw new CommandError(
      'ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.',
    );
  return { isSigned, bits, bitOffset: parseBitOffset(offsetArg, bits) };
}

function readField(value: Buffer, { isSigned, bits, bitOffset: at }: IntegerField): bigint {
  let number = 0n;
  for (let bit = at; bit < at + bits; bit++) number = number * 2n + BigInt(readBit(value, bit));
  return isSigned ? BigInt.asIntN(bits, number) : number;
}

function writeField(value: Buffer, { bits, bitOffset: at }: IntegerField, number: bigint): void {
  let rest = BigInt.asUintN(bits, number);
  for (let bit = at + bits - 1; bit >= at; bit--, rest /= 2n)
    writeBit(value, bit, rest % 2n === 1n ? 1 : 0);
}

/**
 * Applies the overflow policy to a number. Returns undefined if the number does not fit and the
 * policy is FAIL.
 */
function applyOverflow(
  number: bigint,
  field: IntegerField,
  overflow: OverflowPolicy,
): bigint | undefined {
  const { isSigned, bits } = field;
  const span = 2n ** BigInt(bits);
  const [min, max] = isSigned ? [-span / 2n, span / 2n - 1n] : [0n, span - 1n];
  if (number >= min && number <= max) return number;
  if (overflow === 'FAIL') return undefined;
  if (overflow === 'SAT') return number < min ? min : max;
  return isSigned ? BigInt.asIntN(bits, number) : BigInt.asUintN(bits, number);
}

function applyOperation(value: Buffer, { kind, field, operand, overflow }: FieldOperation): Reply {
  const old = readField(value, field);
  if (kind === 'GET') return integer(old);
  // For an unsigned field, Redis reads a negative operand as an unsigned 64-bit number, so the
  // operand overflows instead of underflowing.
  const newValue = field.isSigned ? operand : BigInt.asUintN(64, operand);
  const result = applyOverflow(kind === 'SET' ? newValue : old + operand, field, overflow);
  if (result === undefined) return nil;
  writeField(value, field, result);
  return integer(kind === 'SET' ? old : result);
}

async function bitfield(
  [key = noBytes, ...args]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const { work } = keyspace;
  const operations = await parseOperations(args, work);
  const written = operations.filter(({ kind }) => kind !== 'GET').map(({ field }) => field);
  const old = keyspace.find(key, 'string') ?? noBytes;
  const oldLength = old.byteLength;
  const bits = written.reduce((end, field) => Math.max(end, field.bitOffset + field.bits), 0);
  const value = bits === 0 ? old : await makeWritable(keyspace, old, Math.ceil(bits / 8));
  // The string grows to hold every written field, even if its bits stay zero.
  if (8 * value.byteLength < bits) await overwriteString(value, Math.ceil(bits / 8), noBytes);
  // As in Redis, a change counts even if a later operation undoes it.
  let changes = value.byteLength - oldLength;
  const replies: Reply[] = [];
  for (const operation of operations) {
    if (work.charge(operationUnits)) await work.pause();
    // The operation works on a copy of the few bytes that hold its field.
    const offset = Math.floor(operation.field.bitOffset / 8);
    const field = { ...operation.field, bitOffset: operation.field.bitOffset % 8 };
    const before = await skimString(
      value,
      offset,
      offset + Math.ceil((field.bitOffset + field.bits) / 8),
    );
    const bytes = Buffer.from(before);
    replies.push(applyOperation(bytes, { ...operation, field }));
    if (bytes.equals(before)) continue;
    changes++;
    await overwriteString(value, offset, bytes);
  }
  if (changes > 0) setKeepingExpiry(keyspace, key, value, 'setbit');
  return array(replies);
}

async function bitfieldRo(args: readonly Buffer[], keyspace: TransactionKeyspace): Promise<Reply> {
  if ((await parseOperations(args.slice(1), keyspace.work)).some(({ kind }) => kind !== 'GET'))
    throw new CommandError('ERR BITFIELD_RO only supports the GET subcommand');
  return bitfield(args, keyspace);
}

export const bitFieldCommands: readonly SlotCommand[] = [
  define.write('bitfield', -2, bitfield, { isBulk: true }),
  define.read('bitfield_ro', -2, bitfieldRo, { isBulk: true }),
];
