/**
 * This engine task turns the key journal into sorted runs of records and tombstones. It reads a few MiB
 * of the journal, keeps the last entry of each record, sorts the entries, and returns their records page
 * by page. A run depends only on the snapshot and the cursor, so any page can be read again.
 *
 * Invariant: the last run that names a record has its state in the snapshot, whatever was
 * written since. For example, one run may delete a key that the next run writes again.
 */
import type { LogIndex } from '../../../raft/index.js';
import type { RangeReader, ScanTask } from '../../../storage/engine.js';
import { getNextKey, slotKey, type SlotInstance } from '../../../storage/keys.js';
import { transferWithResult } from '../../../storage/reply-transfers.js';
import { ByteWriter, KiB, MiB } from '../../runtime/bytes.js';
import type { Slot } from '../../slots/slot.js';
import { computeRecordChecksum } from '../apply/codecs/content-checksum.js';
import { readChangeNumber } from '../apply/codecs/record-change.js';
import {
  decodeName,
  deletionDigest,
  toDigest,
  visitEntries,
  type RecordName,
} from '../history/journal/journal-codec.js';
import { decodeLastIndex, decodeRecord, encodeRecordKey } from '../history/stored/history-codec.js';
import { encodeRecord } from '../migration/migration-step.js';
import type { SlotState } from '../migration/slot-state.js';

/** A run ends once it covers this many bytes of the journal, which bounds the time to build it. */
const runBytesMax = 4 * MiB;
/** A run also ends once it names this many records, which take about 5 MiB of memory. */
const runLengthMax = 65_536;
/** A page ends once its records reach this size. */
const pageBytesMax = MiB;
/** A page covers at most this many records, which bounds its time if they are small. */
const pageLengthMax = 8192;
/** One call into the engine looks up this many records. */
const lookupLength = 128;

export interface JournalCursor {
  /** The run begins after this log index. */
  readonly after: LogIndex;
  /** Earlier pages have covered this many records of the run. */
  readonly position: number;
}

interface ScanRequest {
  /** All engine keys of the replica begin with this prefix. */
  readonly prefix: Uint8Array;
  readonly chainKey: Uint8Array;
  /** The journal's newest record ends at this log index. */
  readonly headIndex: LogIndex;
  readonly cursor: JournalCursor;
  /** Lists the wanted slots, as `packSlots` returns them. */
  readonly slots: Float64Array;
}

/** Holds a page in one buffer, in which the records of `slots[n]` begin at `offsets[n]`. */
export interface PackedPage {
  readonly kind: 'page';
  readonly bytes: Uint8Array;
  readonly slots: readonly number[];
  readonly offsets: readonly number[];
  readonly next: JournalCursor;
}

/** Reports that the journal's record that ends at `index` is missing or damaged. */
interface BrokenChain {
  readonly kind: 'broken';
  readonly index: LogIndex;
}

/** Names the records that the log entries above `after`, up to `through`, have changed. */
interface Run {
  readonly kind: 'run';
  readonly after: LogIndex;
  readonly through: LogIndex;
  readonly sortedNames: readonly string[];
  readonly digests: ReadonlyMap<string, number>;
}

interface WantedSlot extends SlotInstance {
  /** The slot has this change number in the snapshot. */
  readonly change: number;
}

interface ChangedRecord extends RecordName {
  readonly position: number;
  readonly digest: number;
  readonly slotChange: number;
  readonly engineKey: Uint8Array;
}

export const scanJournal: ScanTask<ScanRequest, PackedPage | BrokenChain> = {
  module: import.meta.url,
  name: 'scanJournal',
  start: (reader) => {
    let unfinished: Run | undefined;
    return (request) => {
      const run =
        unfinished?.after === request.cursor.after ? unfinished : readRun(reader, request);
      if (run.kind === 'broken') return run;
      const page = readPage(reader, run, request);
      unfinished = page.next.position > 0 ? run : undefined;
      return page;
    };
  },
};

/** Packs the number, instance and change number of each slot, because an array is cheaper to send to a thread than objects. */
export function packSlots(
  slots: Iterable<Slot>,
  states: ReadonlyMap<Slot, SlotState>,
): Float64Array {
  const numbers: number[] = [];
  for (const slot of slots) {
    const state = states.get(slot);
    if (state !== undefined) numbers.push(slot, state.instance, state.change);
  }
  return new Float64Array(numbers);
}

function unpackSlots(numbers: Float64Array): ReadonlyMap<number, WantedSlot> {
  const slots = new Map<number, WantedSlot>();
  for (let at = 0; at < numbers.length; at += 3) {
    const slot = numbers[at] ?? 0;
    slots.set(slot, { slot, instance: numbers[at + 1] ?? 0, change: numbers[at + 2] ?? 0 });
  }
  return slots;
}

function readRun(
  reader: RangeReader,
  { chainKey, headIndex, cursor: { after } }: ScanRequest,
): Run | BrokenChain {
  const start = encodeRecordKey(chainKey, after + 1);
  const end = encodeRecordKey(chainKey, headIndex + 1);
  const digests = new Map<string, number>();
  let through = after;
  let bytes = 0;
  for (const { key, value } of reader.read({ start, end })) {
    const record = decodeRecord(value);
    if (record === undefined) return { kind: 'broken', index: decodeLastIndex(key) };
    if (record.previousIndex > through) return { kind: 'broken', index: record.previousIndex };
    for (const { events } of record.entries)
      visitEntries(events, (name, digest) => digests.set(name, digest));
    through = decodeLastIndex(key);
    bytes += key.length + value.length;
    if (bytes >= runBytesMax || digests.size >= runLengthMax) break;
  }
  // No record links to the newest one, so its loss shows as a run that makes no progress.
  if (through === after && after < headIndex) return { kind: 'broken', index: headIndex };
  return { kind: 'run', after, through, sortedNames: [...digests.keys()].sort(), digests };
}

function readPage(reader: RangeReader, run: Run, request: ScanRequest): PackedPage {
  const writer = new ByteWriter(64 * KiB);
  const slots: number[] = [];
  const offsets: number[] = [];
  let end = Math.min(request.cursor.position + pageLengthMax, run.sortedNames.length);
  for (const [record, stored] of readRecords(reader, listRecords(run, request, end))) {
    const { slot, kind, key, slotChange } = record;
    if (slots.at(-1) !== slot) {
      slots.push(slot);
      offsets.push(writer.size);
    }
    const change = stored === undefined ? slotChange : readChangeNumber(kind, stored);
    encodeRecord(writer, { kind, key, change, stored });
    if (writer.size < pageBytesMax) continue;
    end = record.position + 1;
    break;
  }
  const next =
    end < run.sortedNames.length
      ? { after: run.after, position: end }
      : { after: run.through, position: 0 };
  return { kind: 'page', bytes: transferWithResult(writer.view()), slots, offsets, next };
}

/** Yields the run's records in the wanted slots, from the cursor up to `end`, in batches for one lookup. */
function* listRecords(
  { sortedNames, digests }: Run,
  { prefix, cursor, slots }: ScanRequest,
  end: number,
): Generator<readonly ChangedRecord[]> {
  const wantedSlots = unpackSlots(slots);
  const batch: ChangedRecord[] = [];
  for (let { position } = cursor; position < end; position++) {
    const name = sortedNames[position] ?? '';
    const { slot, kind, key } = decodeName(name);
    const wanted = wantedSlots.get(slot);
    if (wanted === undefined) continue;
    const digest = digests.get(name) ?? deletionDigest;
    const engineKey = slotKey(prefix, wanted, kind, key);
    batch.push({ slot, kind, key, position, digest, slotChange: wanted.change, engineKey });
    if (batch.length === lookupLength) yield batch.splice(0);
  }
  yield batch;
}

/**
 * Yields each record with its stored bytes, or with undefined if it was deleted. A lookup usually finds
 * a recent write in memory, whereas the snapshot's iterator must seek in every level of the engine.
 */
function* readRecords(
  reader: RangeReader,
  batches: Iterable<readonly ChangedRecord[]>,
): Generator<readonly [ChangedRecord, Uint8Array | undefined]> {
  for (const batch of batches) {
    const written = batch.filter(({ digest }) => digest !== deletionDigest);
    const latest = reader.lookUpLatest?.(written.map(({ engineKey }) => engineKey)) ?? [];
    let next = 0;
    for (const record of batch)
      yield [
        record,
        record.digest === deletionDigest ? undefined : chooseValue(reader, record, latest[next++]),
      ];
  }
}

/** Returns a record's latest value if it matches the journal entry, and otherwise reads the snapshot. */
function chooseValue(
  reader: RangeReader,
  record: ChangedRecord,
  latest: Uint8Array | undefined | null,
): Uint8Array | undefined {
  if (latest && isUnchanged(record, latest)) return latest;
  const [pair] = reader.read({ start: record.engineKey, end: getNextKey(record.engineKey) });
  return pair?.value;
}

/**
 * Returns whether `latest` is the value that the journal's entry describes. A write after the snapshot
 * has a higher change number than the slot had in the snapshot. That does not hold for a record that
 * has moved here from a pin, which has its own counter, so the digests are compared too.
 */
function isUnchanged(
  { kind, key, digest, slotChange }: ChangedRecord,
  latest: Uint8Array,
): boolean {
  if (readChangeNumber(kind, latest) > slotChange) return false;
  return toDigest(computeRecordChecksum(kind, key, latest)) === digest;
}
