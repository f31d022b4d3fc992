/**
 * An incremental, order-independent checksum over the records of a slot. Equal contents have equal
 * checksums: for example, writing a then b gives the same checksum as writing b, c, a and deleting
 * c. A handover compares checksums to detect lost, extra or stale records. This guards against
 * bugs, not against forged records.
 *
 * The checksum is maintained at all times, for at most 3 % of a write's CPU time. Otherwise each
 * migration would have to scan its slots in `apply`.
 *
 * Each record contributes 48 bits derived from two CRC-32 values. Addition is modulo 2^48, so the
 * result is exact in a JavaScript number.
 */
import { crc32 } from 'node:zlib';
import { mixHash } from '../../values/mix-hash.js';

const checksumModulus = 2 ** 48;

/** Computes the checksum of one record from its KeyKind, its key and its stored bytes. */
export function computeRecordChecksum(kind: number, key: Uint8Array, stored: Uint8Array): number {
  const keyCrc = crc32(key, kind);
  const storedCrc = crc32(stored);
  const low = mixHash(keyCrc ^ mixHash(storedCrc + stored.length));
  const high = mixHash(storedCrc ^ mixHash(keyCrc + key.length)) & 0xffff;
  return high * 2 ** 32 + low;
}

export function addChecksum(checksum: number, record: number): number {
  return (checksum + record) % checksumModulus;
}

export function subtractChecksum(checksum: number, record: number): number {
  return (checksum - record + checksumModulus) % checksumModulus;
}
