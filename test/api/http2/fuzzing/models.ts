/**
 * Slow but simple reference parsers for frames and header blocks, against which the real parsers
 * are compared.
 */
import { staticFields } from '../../../../src/api/http2/hpack-table.js';
import { codes, type Field } from '../hpack-writer.js';
import type { Frame } from '../raw-peer.js';

/** Returns the complete frames up to the first oversized one, and the remaining bytes. */
export function framesIn(bytes: Buffer): { frames: Frame[]; rest: Buffer; isTooLarge: boolean } {
  const frames: Frame[] = [];
  let rest = bytes;
  while (rest.length >= 9) {
    const length = rest.readUIntBE(0, 3);
    if (length > 16_384) return { frames, rest, isTooLarge: true };
    if (rest.length < 9 + length) break;
    frames.push({
      type: rest.readUInt8(3),
      flags: rest.readUInt8(4),
      streamId: rest.readUInt32BE(5) % 2 ** 31,
      payload: rest.subarray(9, 9 + length),
    });
    rest = rest.subarray(9 + length);
  }
  return { frames, rest, isTooLarge: false };
}

export class BadBlock extends Error {}

export const sizeOf = (fields: readonly Field[]): number =>
  fields.reduce((sum, [name, value]) => sum + name.length + value.length + 32, 0);

const fixed = staticFields.map(({ name, value }): Field => [name, value]);
const symbols = new Map([...codes].map(([symbol, code]) => [code, symbol]));

function fromHuffman(bytes: readonly number[]): number[] {
  const decoded: number[] = [];
  let code = '';
  for (const bit of bytes.map((byte) => byte.toString(2).padStart(8, '0')).join('')) {
    code += bit;
    const symbol = symbols.get(code);
    if (symbol === undefined) continue;
    decoded.push(symbol);
    code = '';
  }
  if (decoded.includes(256) || !/^1{0,7}$/.test(code)) throw new BadBlock();
  return decoded;
}

export class HpackModel {
  /** The dynamic table, newest entry first. */
  readonly table: Field[] = [];
  private readonly tableBytesMax: number;
  private limit: number;
  private rest: number[] = [];

  constructor(tableBytesMax: number) {
    this.tableBytesMax = tableBytesMax;
    this.limit = tableBytesMax;
  }

  /** Decodes a header block, or throws BadBlock. */
  decode(block: Buffer): Field[] {
    const fields: Field[] = [];
    this.rest = [...block];
    for (let first = this.rest[0]; first !== undefined; first = this.rest[0]) {
      if (first >= 128) fields.push(this.entry(this.integer(7)));
      else if (first >= 64) {
        const field = this.literal(6);
        fields.push(field);
        this.table.unshift(field);
      } else if (first >= 32) {
        this.limit = this.integer(5);
        if (fields.length > 0 || this.limit > this.tableBytesMax) throw new BadBlock();
      } else fields.push(this.literal(4));
      while (sizeOf(this.table) > this.limit) this.table.pop();
    }
    return fields;
  }

  private entry(index: number): Field {
    const field = [...fixed, ...this.table][index - 1];
    if (field === undefined) throw new BadBlock();
    return field;
  }

  private literal(prefixBits: number): Field {
    const index = this.integer(prefixBits);
    return [index === 0 ? this.string() : this.entry(index)[0], this.string()];
  }

  private string(): string {
    const isCoded = (this.rest[0] ?? 0) >= 128;
    const length = this.integer(7);
    if (length > this.rest.length) throw new BadBlock();
    const bytes = this.rest.splice(0, length);
    return String.fromCharCode(...(isCoded ? fromHuffman(bytes) : bytes));
  }

  /**
   * Reads an integer of at most four bytes after the prefix. RFC 7541, 5.1 leaves that limit to the
   * decoder.
   */
  private integer(prefixBits: number): number {
    let value = this.byte() % 2 ** prefixBits;
    if (value < 2 ** prefixBits - 1) return value;
    for (let n = 0; n < 4; n++) {
      const byte = this.byte();
      value += (byte % 128) * 128 ** n;
      if (byte < 128) return value;
    }
    throw new BadBlock();
  }

  private byte(): number {
    const byte = this.rest.shift();
    if (byte === undefined) throw new BadBlock();
    return byte;
  }
}
