/**
 * A minimal, stateless HPACK encoder (RFC 7541) that uses neither the dynamic table nor Huffman
 * coding. An encoded block is therefore valid on any connection at any time, and can be
 * precomputed.
 */
import { staticFields } from './hpack-table.js';

/** The encoding of `:status: 200` as an index into the static table. */
const status200 = 0x88;
/**
 * The width of the name index in a literal without indexing (RFC 7541, 6.2.2). Index 0 means that a
 * literal name follows.
 */
const nameIndexBits = 4;

/**
 * A dynamic table size update to 0. It precedes a connection's first header block, because a peer
 * that lowered the table size in its SETTINGS expects an update (RFC 7541, 4.2).
 */
export const zeroTableSizeUpdate: Uint8Array = Uint8Array.of(0x20);

/** Encodes fields as a header block. Names must be lower case, and values must be Latin-1. */
export function encodeHeaderBlock(fields: readonly (readonly [string, string])[]): Buffer {
  return Buffer.concat(
    fields.map(([name, value]) =>
      name === ':status' && value === '200'
        ? Uint8Array.of(status200)
        : Buffer.concat([encodeName(name), encodeString(value)]),
    ),
  );
}

function encodeName(name: string): Buffer {
  const index = staticFields.findIndex((field) => field.name === name) + 1;
  return index > 0
    ? encodeInteger(index, nameIndexBits)
    : Buffer.concat([encodeInteger(0, nameIndexBits), encodeString(name)]);
}

/**
 * Encodes a string literal. The top bit of the length is 0, which means that the string is not
 * Huffman-coded.
 */
function encodeString(text: string): Buffer {
  const bytes = Buffer.from(text, 'latin1');
  return Buffer.concat([encodeInteger(bytes.length, 7), bytes]);
}

/** Encodes a prefix integer (RFC 7541, 5.1), leaving the bits above the prefix 0. */
function encodeInteger(value: number, prefixBits: number): Buffer {
  const full = (1 << prefixBits) - 1;
  if (value < full) return Buffer.of(value);
  const bytes = [full];
  let rest = value - full;
  for (; rest >= 128; rest >>>= 7) bytes.push((rest & 0x7f) | 0x80);
  bytes.push(rest);
  return Buffer.from(bytes);
}
