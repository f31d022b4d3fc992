/**
 * Reads and writes single bits of a string. Bit 0 is the most significant bit of the first byte,
 * and bits past the end read as 0.
 */
import { parseLong } from '../../protocol/arguments.js';
import { CommandError } from '../../command.js';
import { stringBytesMax } from '../support/strings.js';

export function bitAt(value: Buffer, at: number): 0 | 1 {
  return ((value[Math.floor(at / 8)] ?? 0) >> (7 - (at % 8))) & 1 ? 1 : 0;
}

/** Sets one bit in place. The buffer must be long enough to contain the bit. */
export function setBitAt(value: Buffer, at: number, bit: 0 | 1): void {
  const mask = 128 >> (at % 8);
  const byte = value.readUInt8(Math.floor(at / 8));
  value.writeUInt8(bit === 1 ? byte | mask : byte & ~mask, Math.floor(at / 8));
}

/**
 * Parses a bit offset. If `fieldBits` is given, `#3` means the offset of the fourth field of that
 * width.
 */
export function bitPlaceIn(word: Buffer | undefined, fieldBits?: number): number {
  const text = word?.toString('latin1') ?? '';
  const isField = fieldBits !== undefined && text.startsWith('#');
  const place = Number(parseLong(isField ? text.slice(1) : text) ?? -1) * (isField ? fieldBits : 1);
  if (place < 0 || place >= stringBytesMax * 8)
    throw new CommandError('ERR bit offset is not an integer or out of range');
  return place;
}
