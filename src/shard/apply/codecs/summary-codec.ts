/**
 * Binary encoding of a shard's summary. Its version also keeps an older binary from opening a shard
 * whose records it would misread.
 *
 *   summary = version u8, log time u64, key count u64, and from version 4: has journal u8
 *
 * Version 2 means that the shard has records of cluster level 4, such as collections. Version 3
 * means that it also has a slot journal, and version 4 that it has taken part in a round or
 * buffered a session.
 */
import { ByteReader, ByteWriter } from '../../../runtime/bytes.js';
import type { ShardSummary } from '../state/working-state.js';

const summaryVersions = [1, 2, 3, 4] as const;

export const emptySummary: ShardSummary = {
  logTimeMs: 0,
  keys: 0,
  hasLevel4Records: false,
  hasSlotJournal: false,
  hasLevel5Records: false,
};

export function encodeSummary(summary: ShardSummary): Uint8Array {
  const { hasLevel4Records, hasSlotJournal, hasLevel5Records } = summary;
  const writer = new ByteWriter();
  writer.u8(summaryVersions[hasLevel5Records ? 3 : hasSlotJournal ? 2 : hasLevel4Records ? 1 : 0]);
  writer.u64(summary.logTimeMs);
  writer.u64(summary.keys);
  if (hasLevel5Records) writer.bool(hasSlotJournal);
  return writer.finish();
}

export function decodeSummary(stored: Uint8Array): ShardSummary {
  const reader = new ByteReader(stored);
  const version = reader.u8();
  if (!summaryVersions.some((each) => each === version))
    throw new RangeError(`shard summary of version ${version}`);
  return {
    logTimeMs: reader.u64(),
    keys: reader.u64(),
    hasLevel4Records: version > 1,
    hasSlotJournal: version > 3 ? reader.bool() : version > 2,
    hasLevel5Records: version > 3,
  };
}
