/** A hash of keys for tables in memory. It is never stored, and decides no order. */
import { randomInt } from 'node:crypto';

/** Another one in each process, so that a client cannot choose keys that collide. */
const seed = randomInt(2 ** 31);

/** Returns 30 bits, which V8 keeps without an object. */
export function keyHash(key: Uint8Array): number {
  let hash = seed;
  for (let at = 0; at < key.length; at++) {
    hash = Math.imul(hash ^ (key[at] ?? 0), 0x9e3779b1);
    hash ^= hash >>> 15;
  }
  return hash >>> 2;
}

/** Tells whether `bytes` has `key` at a position. For short keys a loop is faster than a call into Node. */
export function hasKeyAt(bytes: Uint8Array, position: number, key: Uint8Array): boolean {
  for (let at = 0; at < key.length; at++) if (bytes[position + at] !== key[at]) return false;
  return true;
}
