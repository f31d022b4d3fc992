/**
 * The bitmap commands, which address single bits of a string. Bit 0 is the most significant bit of
 * the first byte.
 */
import type { Keyspace } from '../../../shard/values/keyspace.js';
import { integerIn, syntaxError, upper } from '../../protocol/arguments.js';
import { CommandError, type SlotCommand, type SlotHandler } from '../../command.js';
import { integer, type Reply } from '../../protocol/reply.js';
import { bitFieldCommands } from './bitfield.js';
import { bitAt, bitPlaceIn, setBitAt } from './bits.js';
import { createCommandBuilder, none } from '../support/command-builder.js';
import { keepExpiry, padded } from '../support/strings.js';

const define = createCommandBuilder('bitmap');

const notBit = 'ERR bit is not an integer or out of range';

function setbit([key = none, place, word]: readonly Buffer[], keys: Keyspace): Reply {
  const at = bitPlaceIn(place);
  const bit = integerIn(word, notBit);
  if (bit !== 0 && bit !== 1) throw new CommandError(notBit);
  const value = padded(keys.find(key, 'string') ?? none, Math.floor(at / 8) + 1);
  const old = bitAt(value, at);
  setBitAt(value, at, bit);
  keepExpiry(keys, key, value);
  return integer(old);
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
function rangeIn(value: Buffer, first: number, last: number, unit: string): BitRange {
  const bitsEach = unit === 'BIT' ? 1 : 8;
  const length = (value.byteLength * 8) / bitsEach;
  const place = (at: number): number => (at < 0 ? Math.max(0, length + at) : at);
  return { from: place(first) * bitsEach, to: Math.min(length, place(last) + 1) * bitsEach };
}

function unitIn(word: Buffer | undefined): string {
  const unit = word === undefined ? 'BYTE' : upper(word);
  if (unit !== 'BYTE' && unit !== 'BIT') throw new CommandError(syntaxError);
  return unit;
}

const onesOf = Array.from({ length: 256 }, (_, byte) => byte.toString(2).replace(/0/g, '').length);

function countOnes(value: Buffer, { from, to }: BitRange): number {
  let ones = 0;
  for (let at = from; at < to;) {
    const isByte = at % 8 === 0 && at + 8 <= to;
    ones += isByte ? (onesOf[value[at / 8] ?? 0] ?? 0) : bitAt(value, at);
    at += isByte ? 8 : 1;
  }
  return ones;
}

function bitcount([key = none, ...range]: readonly Buffer[], keys: Keyspace): Reply {
  const value = keys.find(key, 'string');
  if (value === undefined) return integer(0);
  if (range.length === 0) return integer(countOnes(value, rangeIn(value, 0, -1, 'BYTE')));
  if (range.length === 1 || range.length > 3) throw new CommandError(syntaxError);
  const [first, last] = [integerIn(range[0]), integerIn(range[1])];
  if (first < 0 && last < 0 && first > last) return integer(0);
  return integer(countOnes(value, rangeIn(value, first, last, unitIn(range[2]))));
}

/**
 * Returns the offset of the first bit in the range that equals `bit`, or undefined if there is
 * none.
 */
function firstBit(value: Buffer, bit: number, { from, to }: BitRange): number | undefined {
  const without = bit === 1 ? 0 : 255;
  for (let at = from; at < to;) {
    if (at % 8 === 0 && value[at / 8] === without) at += 8;
    else if (bitAt(value, at) === bit) return at;
    else at++;
  }
  return undefined;
}

function bitpos([key = none, word, ...range]: readonly Buffer[], keys: Keyspace): Reply {
  const bit = integerIn(word);
  if (bit !== 0 && bit !== 1) throw new CommandError('ERR The bit argument must be 1 or 0.');
  const value = keys.find(key, 'string');
  if (value === undefined) return integer(-bit);
  if (range.length > 3) throw new CommandError(syntaxError);
  const first = range[0] === undefined ? 0 : integerIn(range[0]);
  const unit = unitIn(range[2]);
  const last = range[1] === undefined ? -1 : integerIn(range[1]);
  const bits = rangeIn(value, first, last, unit);
  // Unless the client gave an end offset, the string is treated as if zero bits followed it.
  const isOpen = bit === 0 && range.length < 2 && bits.from < bits.to;
  return integer(firstBit(value, bit, bits) ?? (isOpen ? bits.to : -1));
}

const operations: Readonly<Record<string, (one: number, two: number) => number>> = {
  AND: (one, two) => one & two,
  OR: (one, two) => one | two,
  XOR: (one, two) => one ^ two,
  NOT: (one) => ~one,
};

function bitop([name, to = none, ...from]: readonly Buffer[], keys: Keyspace): Reply {
  const operation = operations[upper(name)];
  if (operation === undefined) throw new CommandError(syntaxError);
  if (upper(name) === 'NOT' && from.length > 1)
    throw new CommandError('ERR BITOP NOT must be called with a single source key.');
  const values = from.map((key) => keys.find(key, 'string') ?? none);
  const length = Math.max(...values.map(({ byteLength }) => byteLength));
  const [first = none, ...others] = values;
  const result = padded(first, length);
  for (const other of upper(name) === 'NOT' ? [none] : others)
    for (let at = 0; at < length; at++) result[at] = operation(result[at] ?? 0, other[at] ?? 0);
  if (length === 0) keys.delete(to);
  else keys.set(to, result);
  return integer(length);
}

const getbit: SlotHandler = ([key = none, place], keys) => {
  const at = bitPlaceIn(place);
  return integer(bitAt(keys.find(key, 'string') ?? none, at));
};

export const bitmapCommands: readonly SlotCommand[] = [
  define.write('setbit', 4, setbit),
  define.read('getbit', 3, getbit),
  define.read('bitcount', -2, bitcount),
  define.read('bitpos', -3, bitpos),
  define.write('bitop', -4, bitop, { keys: [2, -1, 1], permission: 'store' }),
  ...bitFieldCommands,
];
