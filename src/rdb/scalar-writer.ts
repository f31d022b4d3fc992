/** Encodes the lengths, strings and times of which RDB records consist. */
import { noBytes } from '../runtime/bytes.js';

/** Encodes an unsigned integer. A negative one wraps around, as -1 does in Redis. */
export function encodeInteger(value: number | bigint): Buffer {
  if (value >= 0 && value < 0x40) return Buffer.of(Number(value));
  if (value >= 0 && value < 0x4000) return Buffer.of(0x40 | (Number(value) >> 8), Number(value));
  // The form with 64 bits needs RDB version 8.
  if (value >= 0 && value < 2 ** 32) return encodeFixedCount(Number(value));
  const bytes = Buffer.alloc(9, 0x81);
  bytes.writeBigUInt64BE(BigInt.asUintN(64, BigInt(value)), 1);
  return bytes;
}

/** Encodes a count in a fixed number of bytes, so that it can be overwritten once it is known. */
export function encodeFixedCount(count: number): Buffer {
  const bytes = Buffer.alloc(5, 0x80);
  bytes.writeUInt32BE(count, 1);
  return bytes;
}

export function encodeString(bytes: Buffer = noBytes): Buffer {
  return Buffer.concat([encodeInteger(bytes.length), bytes]);
}

export function encodeTime(timeMs: number): Buffer {
  const bytes = Buffer.alloc(8);
  bytes.writeBigInt64LE(BigInt(timeMs));
  return bytes;
}

export function encodeScore(score: number): Buffer {
  const bytes = Buffer.alloc(8);
  bytes.writeDoubleLE(score);
  return bytes;
}
