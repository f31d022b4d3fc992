/**
 * Applies a packed chunk at the target of a migration. The scan fills a fresh slot instance and
 * names each record once, so a worker thread writes the records and their index entries without
 * reading anything. The result equals that of an ordinary chunk with the same records.
 *
 * The worker's write is not atomic with the applied index. Two rules make that safe:
 * - Ownership, migration id and cursor are checked first, and a rejected part writes nothing.
 * - The cursor, counters and checksum follow in the batch with the applied index. After a crash in
 *   between, the replay accepts the same parts, overwrites the same records, and counts them once.
 */
import {
  encodeIndexEntry,
  instanceRange,
  KeyKind,
  slotKey,
  stateMachineRange,
  type Engine,
  type EngineTask,
  type TaskStore,
  type SlotInstance,
} from '../../../../storage/index.js';
import { ByteReader, noBytes } from '../../../runtime/bytes.js';
import type { Slot } from '../../../slots/slot.js';
import { acceptPackedPart } from './apply-migration.js';
import { addChecksum, computeRecordChecksum } from '../codecs/content-checksum.js';
import { tallyExpiry, type TallyChange } from '../state/expiring-keys.js';
import { encodeExpiryKey } from '../state/expiry-index.js';
import { checkRecord, needsLevel4, readExpiryEntries } from '../codecs/record-change.js';
import { isStringWithoutExpiry, keptLeaseValueVersion } from '../codecs/value-codec.js';
import type { WorkingState } from '../state/working-state.js';
import { deriveScoreKey } from '../../values/element-codec.js';
import {
  decodeRecord,
  type PackedChunk,
  type PackedChunkStep,
  type MigrationRecord,
  type MigrationStep,
} from '../../migration/migration-step.js';

/** The place of an accepted part's records in its chunk. */
interface AcceptedPart extends SlotInstance {
  readonly slot: Slot;
  readonly start: number;
  readonly end: number;
}

interface ImportRequest {
  readonly prefix: Uint8Array;
  readonly parts: readonly AcceptedPart[];
  readonly records: Uint8Array;
  /** The prefix of the key index's entries, or undefined if the replica has no index. */
  readonly indexPrefix: Uint8Array | undefined;
}

/** What the records of one part add to their slot's state. */
interface PartTotals {
  readonly slot: Slot;
  keys: number;
  bytes: number;
  checksum: number;
  /** The earliest due time among the records, or Infinity if none of them expires. */
  earliestDueMs: number;
  hasLevel4Records: boolean;
  readonly tallyChanges: TallyChange[];
}

/** Writes the parts that continue their slots' scans, and records their totals in `state`. */
export async function importPackedChunk(
  engine: Engine,
  state: WorkingState,
  { id, peer, parts, records }: PackedChunkStep,
): Promise<void> {
  const accepted: AcceptedPart[] = [];
  let end = 0;
  for (const part of parts) {
    const { slot, length } = part;
    end += length;
    if (acceptPackedPart({ state, slot, id, peer }, part) && length > 0)
      accepted.push({ slot, instance: state.slot(slot).instance, start: end - length, end });
  }
  if (accepted.length === 0) return;
  const { prefix, keyIndex } = state;
  const indexPrefix = keyIndex.phase === 'absent' ? undefined : keyIndex.prefix;
  const request = { prefix, indexPrefix, parts: accepted, records };
  // The index need not be among these ranges, because views skip the entries of slots that they do not own.
  const writtenRanges = accepted.map((part) => instanceRange(prefix, part));
  const work = { range: stateMachineRange(prefix), writtenRanges, bytes: records.length };
  for (const totals of await engine.runTask(storeParts, request, work))
    addPartTotals(state, totals);
}

function addPartTotals(state: WorkingState, totals: PartTotals): void {
  const slot = state.getMutableSlotState(totals.slot);
  slot.keys += totals.keys;
  slot.bytes += totals.bytes;
  slot.checksum = addChecksum(slot.checksum, totals.checksum);
  state.sessionChecksums.forget(totals.slot);
  state.keys += totals.keys;
  state.hasLevel4Records ||= totals.hasLevel4Records;
  if (totals.earliestDueMs === Infinity) return;
  slot.expiring = true;
  state.tallyChanges.push(...totals.tallyChanges);
  state.dueTimes.lowerTo(totals.slot, totals.earliestDueMs);
}

export const storeParts: EngineTask<ImportRequest, readonly PartTotals[]> = {
  module: import.meta.url,
  name: 'storeParts',
  run: (store, request) => request.parts.map((part) => storePart(store, request, part)),
};

function storePart(store: TaskStore, request: ImportRequest, part: AcceptedPart): PartTotals {
  const { prefix, indexPrefix } = request;
  const records = request.records.subarray(part.start, part.end);
  const { slot } = part;
  const totals: PartTotals = {
    slot,
    keys: 0,
    bytes: 0,
    checksum: 0,
    earliestDueMs: Infinity,
    hasLevel4Records: false,
    tallyChanges: [],
  };
  for (const reader = new ByteReader(records); reader.remaining > 0;) {
    const { kind, key, stored } = decodeRecord(reader);
    if (stored === undefined) throw removedRecordError();
    store.put(slotKey(prefix, part, kind, key), stored);
    if (kind === KeyKind.value) totals.keys++;
    if (kind === KeyKind.value && indexPrefix !== undefined)
      store.put(encodeIndexEntry(indexPrefix, part, key), noBytes);
    totals.bytes += key.length + stored.length;
    totals.checksum = addChecksum(totals.checksum, computeRecordChecksum(kind, key, stored));
    if (kind === KeyKind.value && isStringWithoutExpiry(stored)) continue;
    totals.hasLevel4Records ||= needsLevel4(kind, stored);
    const score = kind === KeyKind.element ? deriveScoreKey(key, stored) : undefined;
    if (score !== undefined) store.put(slotKey(prefix, part, KeyKind.score, score), noBytes);
    for (const due of readExpiryEntries(kind, key, stored)) {
      store.put(encodeExpiryKey(prefix, part, { slot, ...due }), noBytes);
      if (due.kind === 'key') tallyExpiry(totals.tallyChanges, slot, due, 1);
      totals.earliestDueMs = Math.min(totals.earliestDueMs, due.dueMs);
    }
  }
  return totals;
}

/** Throws RangeError if a chunk could not be applied. Called before the chunk is proposed. */
export function checkPackedChunk({ parts, records }: PackedChunk): void {
  const chunk = new ByteReader(records);
  for (const { length } of parts)
    for (const reader = new ByteReader(chunk.raw(length)); reader.remaining > 0;) {
      const record = decodeRecord(reader);
      if (record.stored === undefined) throw removedRecordError();
      checkRecord(record);
    }
}

/** Returns whether a step, whose records have been checked, carries a value that has kept its lease. */
export function carriesKeptLease(step: MigrationStep): boolean {
  if (step.kind === 'chunk' || step.kind === 'replay')
    return step.parts.some(({ records }) => records.some(hasKeptLease));
  if (step.kind !== 'packedChunk') return false;
  for (const reader = new ByteReader(step.records); reader.remaining > 0;)
    if (hasKeptLease(decodeRecord(reader))) return true;
  return false;
}

function hasKeptLease({ kind, stored }: MigrationRecord): boolean {
  return kind === KeyKind.value && stored?.[0] === keptLeaseValueVersion;
}

function removedRecordError(): RangeError {
  return new RangeError('a packed chunk cannot hold a removed record');
}
