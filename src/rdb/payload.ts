/** Decodes the reply of Redis' DUMP command, which holds one value. */
import { KiB } from '../runtime/bytes.js';
import { ByteInput } from './byte-input.js';
import { Crc64 } from './crc64.js';
import { checksumBytes, isKnownVersion, KeyRejected } from './format.js';
import { ScalarReader, type ReadHooks } from './scalar-reader.js';
import { openValue, skipKeyAttribute, type RdbValue } from './value-reader.js';

/** A payload ends with its RDB version in two bytes, and its checksum. */
const footerBytes = 2 + checksumBytes;
const bytesPerStep = 64 * KiB;

/**
 * Starts to read a payload. Resolves to undefined if its version or checksum is wrong. Rejects with
 * RdbError or KeyRejected if its content is unusable.
 */
export async function openPayload(
  payload: Buffer,
  hooks: ReadHooks = {},
): Promise<RdbValue | undefined> {
  if (payload.length <= footerBytes) return undefined;
  const version = payload.readUInt16LE(payload.length - footerBytes);
  if (!isKnownVersion(version)) return undefined;
  const [checksum, covered] = [new Crc64(), payload.subarray(0, -checksumBytes)];
  for (let at = 0; at < covered.length; at += bytesPerStep) {
    const step = covered.subarray(at, at + bytesPerStep);
    checksum.update(step);
    await hooks.chargeBytes?.(step.length);
  }
  if (!checksum.digest().equals(payload.subarray(-checksumBytes))) return undefined;
  const input = new ByteInput([payload.subarray(0, -footerBytes)].values());
  const reader = new ScalarReader(input, version, hooks);
  let code = await input.readByte();
  for (; await skipKeyAttribute(reader, code); code = await input.readByte())
    await hooks.chargeBytes?.(0);
  const value = await openValue(reader, code);
  if (value instanceof KeyRejected) throw value;
  return value;
}
