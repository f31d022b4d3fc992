/**
 * Derives the keys and values of the comparisons from key numbers, so that a load can check any
 * value without remembering it.
 */
import { randomFillSync } from 'node:crypto';
import { MiB } from '../../../src/runtime/bytes.js';

const keyBytes = 16;
export const valueBytes = 256;
export const largeValueBytes = 1024;

const keyPrefix = Buffer.from('key-0000');
const hexDigits = Buffer.from('0123456789abcdef');
const randomRunBytes = 32;

/** Values are slices of this pool. Every other run of it is random, so they compress to about half. */
const valuePool = Buffer.alloc(4 * MiB, 'v');
for (let at = 0; at < valuePool.length; at += 2 * randomRunBytes)
  randomFillSync(valuePool, at, randomRunBytes);

/** Permutes the 32-bit integers, so that consecutive key numbers lie far apart in key order. */
const scatterNumber = (keyNumber: number): number => Math.imul(keyNumber, 0x9e3779b1) >>> 0;

export function writeKey(keyNumber: number, target: Uint8Array, offset: number): void {
  target.set(keyPrefix, offset);
  let rest = scatterNumber(keyNumber);
  for (let at = keyBytes - 1; at >= keyPrefix.length; at--, rest >>>= 4)
    target[offset + at] = hexDigits[rest & 15] ?? 0;
}

export function buildKey(keyNumber: number): Buffer {
  const key = Buffer.allocUnsafe(keyBytes);
  writeKey(keyNumber, key, 0);
  return key;
}

/**
 * Returns the value of a key. A long value begins with the short one. The result aliases the pool
 * and must not be modified.
 */
export function deriveValue(keyNumber: number, bytes = valueBytes): Buffer {
  const offset = scatterNumber(keyNumber) % (valuePool.length - largeValueBytes);
  return valuePool.subarray(offset, offset + bytes);
}

/** Supplies the key number of a load's next operation, or undefined to end the load. */
export type KeySource = () => number | undefined;

/** Supplies each key number below `count` once. */
export function enumerateKeys(count: number): KeySource {
  let next = 0;
  return () => (next < count ? next++ : undefined);
}

/** Supplies the key numbers below `count` in order, and then starts again. */
export function cycleKeys(count: number): KeySource {
  let next = 0;
  return () => next++ % count;
}

/** Supplies key numbers from `source` for the given time, which starts now. */
export function limitDuration(source: KeySource, seconds: number): KeySource {
  const endMs = performance.now() + seconds * 1000;
  return () => (performance.now() < endMs ? source() : undefined);
}
