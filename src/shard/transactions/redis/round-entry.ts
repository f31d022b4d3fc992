/** Decodes a key that a round has read, at the time of the key's own shard. */
import { decodeValue, type StoredValue } from '../../apply/codecs/value-codec.js';
import { isExpired } from '../../apply/state/stored-values.js';
import type { SnapshotEntry } from '../../executor/key-snapshot.js';
import { readExpirySummary } from '../../values/field-expiry/field-codec.js';
import type { LoadedKey, SlotSnapshot } from '../job.js';

export interface RoundEntry extends SnapshotEntry {
  readonly slot: SlotSnapshot;
}

export function toRoundEntry(key: Uint8Array, { slot, record, isHead }: LoadedKey): RoundEntry {
  const stored = record && (isHead === true ? decodeHead(record) : decodeValue(record));
  return stored !== undefined && isExpired(stored, slot.time.logMs)
    ? { key, slot, stored: undefined, expired: stored }
    : { key, slot, stored };
}

/**
 * Decodes the result of `copyValueHead` as an empty string. A hash with expiring fields keeps its
 * metadata, which is needed to tell whether the key still exists.
 */
function decodeHead(record: Uint8Array): StoredValue {
  const value = decodeValue(record);
  if (readExpirySummary(value) !== undefined) return value;
  const { revision, ordinal, expiresAtMs, lease } = value;
  return { revision, ordinal, expiresAtMs, lease, bytes: new Uint8Array() };
}
