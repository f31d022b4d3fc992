/**
 * Builds the payload of RESTORE, with which an import writes a small collection in one command, together
 * with the expiry times of the key and its fields.
 */
import { Crc64 } from '../../rdb/crc64.js';
import { checksumBytes, Encoding, parseScore, type ValueType } from '../../rdb/format.js';
import { encodeInteger, encodeScore, encodeString, encodeTime } from '../../rdb/scalar-writer.js';
import type { Batch } from '../kv/collection-steps.js';
import { getFieldExpiry } from '../kv/element-reader.js';
import type { RedisArgv } from './connection.js';

/** This version of Redis 7.4 is the first with expiring hash fields. */
const payloadVersion = 12;

/** Builds the command that replaces a key. An `expiresAtMs` of 0 means that it never expires. */
export function buildRestoreCommand(key: Buffer, expiresAtMs: number, payload: Buffer): RedisArgv {
  return ['RESTORE', key, expiresAtMs, payload, 'REPLACE', 'ABSTTL'];
}

/** Wraps a value that is already encoded, as in a file of this RDB version. */
export function wrapPayload(encoding: number, value: Buffer, version: number): Buffer {
  const payload = Buffer.allocUnsafe(1 + value.length + 2 + checksumBytes);
  payload[0] = encoding;
  payload.set(value, 1);
  const end = payload.writeUInt16LE(version, 1 + value.length);
  const checksum = new Crc64();
  checksum.update(payload.subarray(0, end));
  payload.set(checksum.digest(), end);
  return payload;
}

export function encodePayload(
  type: Exclude<ValueType, 'string' | 'stream'>,
  elements: Batch,
): Buffer {
  // A scan may return an element twice, which RESTORE would refuse.
  const unique =
    type === 'list'
      ? elements
      : [...new Map(elements.map((each) => [each[0]?.toString('latin1'), each])).values()];
  const hasExpiries = type === 'hash' && unique.some(getFieldExpiry);
  // Each field stores `expiry - base + 1`. With a base of 1, that is simply its expiry.
  const parts = [...(hasExpiries ? [encodeTime(1)] : []), encodeInteger(unique.length)];
  for (const element of unique) {
    const [first, second] = element;
    if (hasExpiries) parts.push(encodeInteger(getFieldExpiry(element)));
    parts.push(encodeString(first));
    if (type === 'hash') parts.push(encodeString(second));
    if (type === 'zset') parts.push(encodeScore(parseScore(second)));
  }
  const encoding = Encoding[hasExpiries ? 'expiringHash' : type];
  return wrapPayload(encoding, Buffer.concat(parts), payloadVersion);
}
