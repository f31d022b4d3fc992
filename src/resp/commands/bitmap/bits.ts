/** Single bits of a string. Bit 0 is the highest of the first byte, and zeros follow the last one. */
import { parseLong } from '../../protocol/arguments.js';
import { CommandError } from '../../command.js';
import { stringBytesMax } from '../support/strings.js';

export function bitAt(value: Buffer, at: number): 0 | 1 {
  return ((value[Math.floor(at / 8)] ?? 0) >> (7 - (at % 8))) & 1 ? 1 : 0;
}

/** The value must have the byte of this bit. */
export function setBitAt(value: Buffer, at: number, bit: 0 | 1): void {
  const mask = 128 >> (at % 8);
  const byte = value.readUInt8(Math.floor(at / 8));
  value.writeUInt8(bit === 1 ? byte | mask : byte & ~mask, Math.floor(at / 8));
}

/** The place of a bit. With `fieldBits`, `#3` is the place of the fourth field of so many bits. */
export function bitPlaceIn(word: Buffer | undefined, fieldBits?: number): number {
  const text = word?.toString('latin1') ?? '';
  const isField = fieldBits !== undefined && text.startsWith('#');
  const place = Number(parseLong(isField ? text.slice(1) : text) ?? -1) * (isField ? fieldBits : 1);
  if (place < 0 || place >= stringBytesMax * 8)
    throw new CommandError('ERR bit offset is not an integer or out of range');
  return place;
}
