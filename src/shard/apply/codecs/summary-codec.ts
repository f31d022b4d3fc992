/**
 * Binary encoding of a shard's summary. Its version also keeps an older binary from opening a shard
 * whose records it would misread.
 *
 *   summary = version u8, log time u64, key count u64, and from version 4: has journal u8,
 *             and from version 5: the closure (closure-codec.ts), revision floor u64
 *
 * Version 2 means that the shard has records of cluster level 4, such as collections. Version 3
 * means that it also has a slot journal, and version 4 that it has taken part in a round or
 * buffered a session. Version 5 means that it has ever been closed or buffered a receipt, or has a
 * revision floor.
 */
import { ByteReader, ByteWriter } from '../../../runtime/bytes.js';
import type { ShardClosure } from '../command.js';
import type { ShardSummary } from '../state/working-state.js';
import { decodeClosure, encodeClosure } from './closure-codec.js';

const summaryVersions = [1, 2, 3, 4, 5] as const;
const neverClosed: ShardClosure = { mapVersion: 0, isClosed: false };

export const emptySummary: ShardSummary = {
  logTimeMs: 0,
  keys: 0,
  hasLevel4Records: false,
  hasSlotJournal: false,
  hasLevel5Records: false,
  hasLevel9Records: false,
  closure: neverClosed,
  revisionFloor: 0,
};

export function encodeSummary(summary: ShardSummary): Uint8Array {
  const version = chooseVersion(summary);
  const writer = new ByteWriter();
  writer.u8(version);
  writer.u64(summary.logTimeMs);
  writer.u64(summary.keys);
  if (version > 3) writer.bool(summary.hasSlotJournal);
  if (version > 4) {
    encodeClosure(writer, summary.closure);
    writer.u64(summary.revisionFloor);
  }
  return writer.finish();
}

function chooseVersion(summary: ShardSummary): (typeof summaryVersions)[number] {
  if (summary.hasLevel9Records || summary.closure.mapVersion > 0 || summary.revisionFloor > 0)
    return 5;
  if (summary.hasLevel5Records) return 4;
  if (summary.hasSlotJournal) return 3;
  return summary.hasLevel4Records ? 2 : 1;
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
    hasLevel9Records: version > 4,
    closure: version > 4 ? decodeClosure(reader) : neverClosed,
    revisionFloor: version > 4 ? reader.u64() : 0,
  };
}

/** Copies only the summary's fields, so that the copy keeps no working state alive. */
export function copySummary(summary: ShardSummary): ShardSummary {
  const { logTimeMs, keys, hasSlotJournal, closure, revisionFloor } = summary;
  const { hasLevel4Records, hasLevel5Records, hasLevel9Records } = summary;
  return {
    logTimeMs,
    keys,
    hasLevel4Records,
    hasSlotJournal,
    hasLevel5Records,
    hasLevel9Records,
    closure,
    revisionFloor,
  };
}
