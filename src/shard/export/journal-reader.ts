/**
 * Answers Backup.ReadJournal from a shard's snapshot. This file checks the request and builds the
 * reply, while journal-scan.ts reads the records in a worker thread.
 *
 *   cursor = the log index after which the run begins u64, the position within the run u32
 */
import type { JournalPart, ReadJournalReply } from '../../../proto/messages.js';
import type { LogIndex } from '../../../raft/index.js';
import type { EngineScan } from '../../../storage/index.js';
import { asBuffer, ByteWriter, noBytes } from '../../runtime/bytes.js';
import { invalid } from '../../runtime/errors.js';
import type { Slot } from '../../slots/slot.js';
import type { JournalView } from '../history/journal/key-journal.js';
import type { SlotState } from '../migration/slot-state.js';
import { packSlots, scanJournal, type JournalCursor, type PackedPage } from './journal-scan.js';

const cursorBytes = 12;
const gapReply: ReadJournalReply = {
  parts: [],
  next: noBytes,
  end: true,
  continuesRun: false,
  gap: true,
};

/** Holds a shard's records, slot states and journal, all at the same log index. */
export interface JournalSource {
  readonly scan: EngineScan;
  /** All engine keys of the replica begin with this prefix. */
  readonly prefix: Uint8Array;
  readonly states: ReadonlyMap<Slot, SlotState>;
  readonly journal: JournalView | undefined;
}

interface PageRequest {
  readonly slots: readonly Slot[];
  readonly afterIndex: LogIndex;
  readonly cursor: Uint8Array;
}

/** Reads one page. It reports a gap unless the journal has every requested change. */
export async function readJournalPage(
  { scan, prefix, states, journal }: JournalSource,
  request: PageRequest,
): Promise<ReadJournalReply> {
  if (journal === undefined || !coversRequest(journal, request)) return gapReply;
  const { chainKey, headIndex } = journal;
  const cursor = decodeCursor(request, headIndex);
  const slots = packSlots(new Set(request.slots), states);
  const page = await scan.run(scanJournal, { prefix, chainKey, headIndex, cursor, slots });
  if (page.kind === 'broken') {
    journal.onDamage(page.index);
    return gapReply;
  }
  return {
    parts: splitParts(page),
    next: encodeCursor(page.next),
    end: page.next.after >= headIndex,
    continuesRun: cursor.position > 0,
    gap: false,
  };
}

function coversRequest(
  { position, replacedIndexes }: JournalView,
  { slots, afterIndex }: PageRequest,
): boolean {
  if (afterIndex < position.floor || afterIndex > position.appliedIndex) return false;
  return slots.every((slot) => (replacedIndexes.get(slot) ?? 0) <= afterIndex);
}

function splitParts({ bytes, slots, offsets }: PackedPage): JournalPart[] {
  return slots.map((slot, n) => ({ slot, records: bytes.subarray(offsets[n], offsets[n + 1]) }));
}

function encodeCursor({ after, position }: JournalCursor): Uint8Array {
  const writer = new ByteWriter(cursorBytes);
  writer.u64(after);
  writer.u32(position);
  return writer.finish();
}

function decodeCursor({ cursor, afterIndex }: PageRequest, headIndex: LogIndex): JournalCursor {
  if (cursor.length === 0) return { after: afterIndex, position: 0 };
  const bytes = asBuffer(cursor);
  const after = bytes.length === cursorBytes ? Number(bytes.readBigUInt64BE()) : -1;
  if (after < afterIndex || after >= headIndex)
    throw invalid('cursor must be empty, or the `next` of a page that was not the last');
  return { after, position: bytes.readUInt32BE(8) };
}
