/** Hashes keys for in-memory hash tables. The hash is never stored and determines no order. */
import { randomInt } from 'node:crypto';
import { getEnvironmentData, setEnvironmentData } from 'node:worker_threads';

const seedName = 'quorate key hash seed';
/**
 * The seed is random per process, so that clients cannot craft colliding keys. Worker threads
 * inherit it, because they report the keys that they have written by their hashes.
 */
const hashSeed = (getEnvironmentData(seedName) as number | undefined) ?? randomInt(2 ** 31);
setEnvironmentData(seedName, hashSeed);

/** Returns a 30-bit hash of `key`, which V8 stores as a small integer without allocation. */
export function hashKey(key: Uint8Array): number {
  return hashKeyWithSeed(key, hashSeed);
}

export function hashKeyWithSeed(key: Uint8Array, seed: number): number {
  const { length } = key;
  let hash = Math.imul(seed ^ length, 0x9e3779b1);
  // Each round takes two bytes. With four, a difference in the top bit would pass through the
  // multiplication unchanged, and the next four bytes could cancel it whatever the seed.
  for (let at = 0; at < length; at += 2) {
    const second = at + 1 < length ? (key[at + 1] ?? 0) : 0;
    hash = Math.imul(hash ^ (key[at] ?? 0) ^ (second << 8), 0x9e3779b1);
    hash ^= hash >>> 15;
  }
  // The low bits select a bucket. Without this last round, keys that differ only in their last
  // byte would often share them.
  hash = Math.imul(hash, 0x85ebca6b);
  return (hash ^ (hash >>> 16)) >>> 2;
}

/** Returns true if `bytes` contains `key` at `position`. For short keys, a loop beats a native call. */
export function hasKeyAt(bytes: Uint8Array, position: number, key: Uint8Array): boolean {
  for (let at = 0; at < key.length; at++) if (bytes[position + at] !== key[at]) return false;
  return true;
}
