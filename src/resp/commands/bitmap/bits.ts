/**
 * Reads and writes single bits of a string. Bit 0 is the most significant bit of the first byte,
 * and bits past the end read as 0.
 */
import { parseLong } from '../../protocol/arguments.js';
import { CommandError } from '../../protocol/errors.js';
import { stringBytesMax } from '../support/strings.js';

export function readBit(value: Buffer, offset: number): 0 | 1 {
  return ((value[Math.floor(offset / 8)] ?? 0) >> (7 - (offset % 8))) & 1 ? 1 : 0;
}

/** Sets one bit in place. The buffer must be long enough to contain the bit. */
export function writeBit(value: Buffer, offset: number, bit: 0 | 1): void {
  const mask = 128 >> (offset % 8);
  const byte = value.readUInt8(Math.floor(offset / 8));
  value.writeUInt8(bit === 1 ? byte | mask : byte & ~mask, Math.floor(offset / 8));
}

/**
 * Parses a bit offset. If `fieldBits` is given, `#3` means the offset of the fourth field of that
 * width.
 */
export function parseBitOffset(arg: Buffer | undefined, fieldBits?: number): number {
  const text = arg?.toString('latin1') ?? '';
  const isField = fieldBits !== undefined && text.startsWith('#');
  const offset =
    Number(parseLong(isField ? text.slice(1) : text) ?? -1) * (isField ? fieldBits : 1);
  if (offset < 0 || offset >= stringBytesMax * 8)
    throw new CommandError('ERR bit offset is not an integer or out of range');
  return offset;
}
