/**
 * The bitmap commands, which address single bits of a string. Bit 0 is the most significant bit of
 * the first byte.
 */
import { noBytes } from '../../../runtime/bytes.js';
import type { TransactionKeyspace } from '../../../shard/values/keyspace.js';
import { tightLoopUnits, type WorkMeter } from '../../../shard/values/work-meter.js';
import type { SlotCommand, SlotHandler } from '../../definition/command.js';
import { parseIntegerArg, syntaxError, toUpperCase } from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { integer, type Reply } from '../../protocol/reply.js';
import { createCommandBuilder } from '../support/command-builder.js';
import { storeResult } from '../support/key-changes.js';
import { skimString, writeStringRange } from '../support/strings.js';
import { bitFieldCommands } from './bitfield.js';
import { readBit, parseBitOffset, writeBit } from './bits.js';
import type { Awaitable } from '../../../runtime/awaitable.js';
import type { StringValue } from '../../../shard/values/value.js';

const define = createCommandBuilder('bitmap');

const invalidBitError = 'ERR bit is not an integer or out of range';

async function setbit(
  [key = noBytes, offsetArg, arg]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const offset = parseBitOffset(offsetArg);
  const bit = parseIntegerArg(arg, invalidBitError);
  if (bit !== 0 && bit !== 1) throw new CommandError(invalidBitError);
  const before = await readByteOfBit(keyspace, key, offset);
  const bytes = Buffer.of(before[0] ?? 0);
  writeBit(bytes, offset % 8, bit);
  if (!bytes.equals(before))
    await writeStringRange(keyspace, key, { offset: Math.floor(offset / 8), bytes }, 'setbit');
  return integer(readBit(before, offset % 8));
}

/** Returns the byte that holds a bit, or no bytes if the string ends before it. */
function readByteOfBit(
  keyspace: TransactionKeyspace,
  key: Buffer,
  bitOffset: number,
): Awaitable<Buffer> {
  const offset = Math.floor(bitOffset / 8);
  return skimString(keyspace.find(key, 'string') ?? noBytes, offset, offset + 1);
}

/** A range of bit offsets. `from` is inclusive and `to` is exclusive. */
interface BitRange {
  readonly from: number;
  readonly to: number;
}

/**
 * Converts an inclusive range of bytes (or bits, if `unit` is BIT) to bit offsets. Negative indexes
 * count from the end.
 */
function toBitRange(value: StringValue, first: number, last: number, unit: string): BitRange {
  const bitsPerUnit = unit === 'BIT' ? 1 : 8;
  const length = (value.byteLength * 8) / bitsPerUnit;
  const resolveIndex = (offset: number): number =>
    offset < 0 ? Math.max(0, length + offset) : offset;
  return {
    from: resolveIndex(first) * bitsPerUnit,
    to: Math.min(length, resolveIndex(last) + 1) * bitsPerUnit,
  };
}

function parseRangeUnit(arg: Buffer | undefined): string {
  const unit = arg === undefined ? 'BYTE' : toUpperCase(arg);
  if (unit !== 'BYTE' && unit !== 'BIT') throw new CommandError(syntaxError);
  return unit;
}

const onesPerByte = Array.from(
  { length: 256 },
  (_, byte) => byte.toString(2).replace(/0/g, '').length,
);

function countOnes(value: Buffer, { from, to }: BitRange): number {
  let ones = 0;
  for (let offset = from; offset < to;) {
    const isByte = offset % 8 === 0 && offset + 8 <= to;
    ones += isByte ? (onesPerByte[value[offset / 8] ?? 0] ?? 0) : readBit(value, offset);
    offset += isByte ? 8 : 1;
  }
  return ones;
}

const bitsPerSlice = 2 ** 21;

/** A part of a string. Its range counts from the start of `bytes`, which is bit `firstBit` of the string. */
interface Slice extends BitRange {
  readonly bytes: Buffer;
  readonly firstBit: number;
}

/** Reads a range in slices, and yields to the event loop between them if that is due. */
async function* readSlices(
  value: StringValue,
  range: BitRange,
  work: WorkMeter,
): AsyncGenerator<Slice> {
  for (let { from } = range; from < range.to; from += bitsPerSlice) {
    const to = Math.min(range.to, from + bitsPerSlice);
    if (work.charge(((to - from) / 8) * tightLoopUnits)) await work.pause();
    const firstBit = from - (from % 8);
    const bytes = await skimString(value, firstBit / 8, Math.ceil(to / 8));
    yield { bytes, firstBit, from: from - firstBit, to: to - firstBit };
  }
}

async function bitcount(
  [key = noBytes, ...range]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const value = keyspace.find(key, 'string');
  if (value === undefined) return integer(0);
  if (range.length === 1 || range.length > 3) throw new CommandError(syntaxError);
  const [first, last] =
    range.length === 0 ? [0, -1] : [parseIntegerArg(range[0]), parseIntegerArg(range[1])];
  if (first < 0 && last < 0 && first > last) return integer(0);
  const bits = toBitRange(value, first, last, parseRangeUnit(range[2]));
  let ones = 0;
  for await (const slice of readSlices(value, bits, keyspace.work))
    ones += countOnes(slice.bytes, slice);
  return integer(ones);
}

/**
 * Returns the offset of the first bit in the range that equals `bit`, or undefined if there is
 * none.
 */
function findFirstBit(value: Buffer, bit: number, { from, to }: BitRange): number | undefined {
  const skippableByte = bit === 1 ? 0 : 255;
  for (let offset = from; offset < to;) {
    if (offset % 8 === 0 && value[offset / 8] === skippableByte) offset += 8;
    else if (readBit(value, offset) === bit) return offset;
    else offset++;
  }
  return undefined;
}

async function bitpos(
  [key = noBytes, arg, ...range]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const bit = parseIntegerArg(arg);
  if (bit !== 0 && bit !== 1) throw new CommandError('ERR The bit argument must be 1 or 0.');
  const value = keyspace.find(key, 'string');
  if (value === undefined) return integer(-bit);
  if (range.length > 3) throw new CommandError(syntaxError);
  const first = range[0] === undefined ? 0 : parseIntegerArg(range[0]);
  const unit = parseRangeUnit(range[2]);
  const last = range[1] === undefined ? -1 : parseIntegerArg(range[1]);
  const bits = toBitRange(value, first, last, unit);
  for await (const slice of readSlices(value, bits, keyspace.work)) {
    const offset = findFirstBit(slice.bytes, bit, slice);
    if (offset !== undefined) return integer(slice.firstBit + offset);
  }
  // Unless the client gave an end offset, the string is treated as if zero bits followed it.
  const isOpenEnded = bit === 0 && range.length < 2 && bits.from < bits.to;
  return integer(isOpenEnded ? bits.to : -1);
}

const bitwiseOperations: Readonly<Record<string, (left: number, right: number) => number>> = {
  AND: (left, right) => left & right,
  OR: (left, right) => left | right,
  XOR: (left, right) => left ^ right,
  NOT: (left) => ~left,
};

function combineBytes(
  target: Buffer,
  other: Buffer,
  operation: (left: number, right: number) => number,
): void {
  for (let offset = 0; offset < target.length; offset++)
    target[offset] = operation(target[offset] ?? 0, other[offset] ?? 0);
}

async function bitop(
  [name, to = noBytes, ...from]: readonly Buffer[],
  keyspace: TransactionKeyspace,
): Promise<Reply> {
  const operation = bitwiseOperations[toUpperCase(name)];
  if (operation === undefined) throw new CommandError(syntaxError);
  if (toUpperCase(name) === 'NOT' && from.length > 1)
    throw new CommandError('ERR BITOP NOT must be called with a single source key.');
  const { work } = keyspace;
  const values = await work.map(from, (key) => keyspace.find(key, 'string') ?? noBytes);
  const length = values.reduce((longest, value) => Math.max(longest, value.byteLength), 0);
  const [first = noBytes, ...others] = values;
  const result = Buffer.alloc(length);
  const allBits = { from: 0, to: 8 * length };
  for await (const { bytes, firstBit } of readSlices(first, allBits, work))
    bytes.copy(result, firstBit / 8);
  for (const other of toUpperCase(name) === 'NOT' ? [noBytes] : others) {
    if (work.charge()) await work.pause();
    for await (const { bytes, firstBit, to: bits } of readSlices(other, allBits, work))
      combineBytes(result.subarray(firstBit / 8, (firstBit + bits) / 8), bytes, operation);
  }
  storeResult(keyspace, to, length > 0 ? result : undefined, 'set');
  return integer(length);
}

const getbit: SlotHandler = async ([key = noBytes, offsetArg], keyspace) => {
  const offset = parseBitOffset(offsetArg);
  return integer(readBit(await readByteOfBit(keyspace, key, offset), offset % 8));
};

export const bitmapCommands: readonly SlotCommand[] = [
  define.write('setbit', 4, setbit),
  define.read('getbit', 3, getbit),
  define.read('bitcount', -2, bitcount),
  define.read('bitpos', -3, bitpos),
  define.write('bitop', -4, bitop, { keys: [2, -1, 1], permission: 'store', isBulk: true }),
  ...bitFieldCommands,
];
