/**
 * Writes *tiny* values, those of at most 1 KiB, without decoding their DUMP payloads. As in the import of a
 * file, the strings of a slot go into one MSET, and a collection's payload goes to RESTORE. Most changed keys
 * are tiny, and decoding them would cost the import more than sending them.
 */
import { KiB } from '../../../runtime/bytes.js';
import { groupBy } from '../../../runtime/collections.js';
import { runWorkers } from '../../../runtime/parallel.js';
import { checksumBytes, Encoding, isKnownVersion } from '../../../rdb/format.js';
import { readSmallKey } from '../../../rdb/small-keys.js';
import { slotOf } from '../../../slots/slot.js';
import { KeyRejected, type RedisConnection } from '../connection.js';
import { clampKeyExpiry } from '../expiry.js';
import type { SpooledKey } from '../slot-spool.js';
import { buildBatchCommands } from '../spooled-keys.js';
import { hasExpired } from '../value.js';
import type { Dump } from './dump-reader.js';

/** A larger value is decoded, because it may have so many elements that it counts as large. */
const tinyBytesMax = KiB;
/** A payload ends with its RDB version in two bytes, and its checksum. */
const footerBytes = 2 + checksumBytes;
/** Streams are always decoded, because an import must know whether they have consumer groups. */
const streamEncodings = new Set<number>(
  Object.entries(Encoding).flatMap(([name, code]) => (/stream/i.test(name) ? [code] : [])),
);

export interface TinyValue extends SpooledKey {
  /** The RDB version of the value's encoding. */
  readonly version: number;
}

/** Returns the value of a dump under the name `stored`, or undefined if it must be decoded or deleted. */
export function findTinyValue(stored: Buffer, dump: Dump): TinyValue | undefined {
  const { payload, expiresAtMs } = dump;
  if (payload === undefined || hasExpired(expiresAtMs)) return undefined;
  if (payload.length <= footerBytes || payload.length > tinyBytesMax) return undefined;
  const [encoding = 0] = payload;
  const version = payload.readUInt16LE(payload.length - footerBytes);
  if (!isKnownVersion(version) || streamEncodings.has(encoding)) return undefined;
  // `readSmallKey` expects a key's name before the value, as in an RDB file. So the payload's first byte, its
  // encoding, is replaced by a zero, which encodes the empty name.
  const record = Buffer.from(payload.subarray(0, -footerBytes)).fill(0, 0, 1);
  const small = readSmallKey(record, encoding, version);
  if (small === undefined || small.expandedBytes > tinyBytesMax) return undefined;
  const { value, expandedBytes } = small;
  return {
    key: stored,
    encoding,
    value,
    expandedBytes,
    version,
    expiresAtMs: clampKeyExpiry(expiresAtMs),
  };
}

/** Resolves to the values whose writes may have been refused. The caller writes them singly, to learn why. */
export async function writeTinyValues(
  target: RedisConnection,
  values: readonly TinyValue[],
): Promise<ReadonlySet<TinyValue>> {
  const refused = new Set<TinyValue>();
  const writes = [...groupBy(values, ({ key }) => slotOf(key)).values()].flatMap((group) =>
    buildBatchCommands(group, group[0]?.version ?? 0, true).map((command) => ({ group, command })),
  );
  await runWorkers(writes.length, writes, async (items) => {
    for (const { group, command } of items)
      try {
        await target.executeArgv(command);
      } catch (error) {
        if (!(error instanceof KeyRejected)) throw error;
        for (const value of group) refused.add(value);
      }
  });
  return refused;
}
