/**
 * Builds the payload of RESTORE, with which an import writes a small collection in one command, together
 * with the expiry times of the key and its fields.
 */
import { Crc64 } from '../../rdb/crc64.js';
import { emitElement, emitPreamble, type Emit } from '../../rdb/element-writer.js';
import { checksumBytes, Encoding, type ValueType } from '../../rdb/format.js';
import { encodeInteger } from '../../rdb/scalar-writer.js';
import type { Batch } from '../kv/collection-steps.js';
import { getFieldExpiry } from '../kv/element-reader.js';
import type { RedisArgv } from './connection.js';

/** The RDB version of Redis 7.4, which is the first with expiring hash fields. */
const payloadVersion = 12;

/** Builds the command that writes a key. An `expiresAtMs` of 0 means that it never expires. */
export function buildRestoreCommand(
  key: Buffer,
  expiresAtMs: number,
  payload: Buffer,
  replaces: boolean,
): RedisArgv {
  return ['RESTORE', key, expiresAtMs, payload, ...(replaces ? ['REPLACE'] : []), 'ABSTTL'];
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
  const encoding = type === 'hash' && unique.some(getFieldExpiry) ? 'expiringHash' : type;
  const parts: Buffer[] = [];
  const emit: Emit = (...more) => void parts.push(...more);
  emitPreamble(emit, encoding);
  emit(encodeInteger(unique.length));
  for (const element of unique) emitElement(emit, encoding, element);
  return wrapPayload(Encoding[encoding], Buffer.concat(parts), payloadVersion);
}
