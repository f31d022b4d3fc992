/**
 * A sum over the records of a slot, kept up with every write: equal contents have equal sums, whatever
 * the order in which they came. Compared at a handover, where it finds our own mistakes (a record lost,
 * kept, or of another version); it is no defence against somebody who makes records up.
 *
 * Each record counts with 48 bits of two CRC-32. Sums are modulo 2^48, so they stay exact in a number.
 */
import { crc32 } from 'node:zlib';
import { mixHash } from '../values/mix-hash.js';

const modulus = 2 ** 48;

/** Computes the sum of one record. `kind`: KeyKind; `key`: user key or client id; `stored`: engine value. */
export function computeRecordChecksum(kind: number, key: Uint8Array, stored: Uint8Array): number {
  const keyCrc = crc32(key, kind);
  const storedCrc = crc32(stored);
  const low = mixHash(keyCrc ^ mixHash(storedCrc + stored.length));
  const high = mixHash(storedCrc ^ mixHash(keyCrc + key.length)) & 0xffff;
  return high * 2 ** 32 + low;
}

export function addChecksum(checksum: number, record: number): number {
  return (checksum + record) % modulus;
}

export function subtractChecksum(checksum: number, record: number): number {
  return (checksum - record + modulus) % modulus;
}
