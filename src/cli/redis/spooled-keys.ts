/** Converts the small keys of a snapshot, whose collections are still encoded, to commands or to values. */
import { Encoding, KeyRejected, RdbError } from '../../rdb/format.js';
import { openPayload } from '../../rdb/payload.js';
import type { RedisArgv } from './connection.js';
import { buildRestoreCommand, wrapPayload } from './restore-payload.js';
import type { SpooledKey } from './slot-spool.js';
import { beginValue, hasExpired, type RedisValue } from './value.js';

/**
 * Builds the commands that write keys of one slot. They are safe to repeat. Unless they replace keys, a
 * command whose key exists fails, or replies with 0 or null.
 */
export function buildBatchCommands(
  keys: readonly SpooledKey[],
  version: number,
  replaces: boolean,
): readonly RedisArgv[] {
  const commands: RedisArgv[] = [];
  const pairs: Buffer[] = [];
  for (const { key, encoding, value, expiresAtMs } of keys) {
    if (encoding !== Encoding.string)
      commands.push(
        buildRestoreCommand(key, expiresAtMs, wrapPayload(encoding, value, version), replaces),
      );
    else if (expiresAtMs === 0) pairs.push(key, value);
    else commands.push(['SET', key, value, 'PXAT', expiresAtMs, ...(replaces ? [] : ['NX'])]);
  }
  return pairs.length === 0 ? commands : [...commands, [replaces ? 'MSET' : 'MSETNX', ...pairs]];
}

/** Resolves to a key's value, to the reason why it cannot be copied, or to undefined if it has expired. */
export async function decodeSpooledKey(
  { encoding, value, expiresAtMs }: SpooledKey,
  version: number,
): Promise<RedisValue | KeyRejected | undefined> {
  if (hasExpired(expiresAtMs)) return undefined;
  if (encoding === Encoding.string)
    return { type: 'string', expiresAtMs, firstBatch: [[value]], laterBatches: undefined };
  try {
    const opened = await openPayload(wrapPayload(encoding, value, version));
    if (opened === undefined) throw new RangeError(`RDB version ${version} is unknown`);
    return await beginValue(opened.type, expiresAtMs, opened.elements);
  } catch (error) {
    if (error instanceof KeyRejected) return error;
    // Only a file without a checksum can pass its check with a damaged collection.
    if (error instanceof RdbError) return new KeyRejected('unreadable', error.message);
    throw error;
  }
}
