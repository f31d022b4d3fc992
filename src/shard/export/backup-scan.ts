/** The engine task that encodes a shard's records for a backup. It runs in a worker thread. */
import type { Pair, RangeReader, ScanTask } from '../../../storage/engine.js';
import { decodeSlotKey, KeyKind, kindRange, type SlotInstance } from '../../../storage/keys.js';
import { transferWithResult } from '../../../storage/reply-transfers.js';
import { ByteWriter, KiB, MiB, noBytes, toMapKey } from '../../runtime/bytes.js';
import { addToTotals, type SlotTotals, type Totals } from '../apply/codecs/slot-totals.js';
import { encodeChangeList } from './backup-records.js';
import { encodeRecord, type MigrationRecord } from '../migration/migration-step.js';
import {
  clipRanges,
  encodeRecordCursor,
  getKeyAfterCursor,
  toMigrationRecord,
} from './slot-export.js';

/** A backup omits sessions, which do not outlive the cluster. They are read only for the slot's checksum. */
const readKinds = [KeyKind.value, KeyKind.session, KeyKind.element, KeyKind.garbage] as const;
/** A slot is split into parts of about this size, and a read adds slots until it has this size. */
const partBytes = MiB;

/** Consecutive records of a slot, as one part of a backup. */
export interface BackupPart {
  readonly slot: number;
  /** The records, each encoded by `encodeRecord`, or their change list. */
  readonly records: Uint8Array;
  /** The cursor from which to read the next part. */
  readonly next: Uint8Array;
  /** True if this is the slot's last part. */
  readonly end: boolean;
}

export interface PartsRequest {
  /** The prefix of all engine keys of the replica. */
  readonly prefix: Uint8Array;
  readonly instances: readonly SlotTotals[];
  /** The cursor in the first slot, or empty to start at its first record. */
  readonly after: Uint8Array;
  /** For change lists, the change number of each slot in the earlier backup. */
  readonly since: readonly number[] | undefined;
}

/** Parts in one buffer, which crosses threads faster than many. Each part's cursor follows its records. */
interface PackedParts {
  readonly bytes: Uint8Array;
  /** The size of the records that were read, including those that a change list omits. */
  readonly readBytes: number;
  /** The slots that have ended here, and whose records contradict their totals. */
  readonly damagedSlots: readonly number[];
  readonly parts: readonly (readonly [
    slot: number,
    cursorStart: number,
    cursorEnd: number,
    end: boolean,
  ])[];
}

export const readBackupParts: ScanTask<PartsRequest, PackedParts> = {
  module: import.meta.url,
  name: 'readBackupParts',
  start: (reader) => {
    const sums = new PartialSums();
    return (request) => {
      const packed = packParts(reader, request, sums);
      const result = request.since === undefined ? packed : toChangeLists(packed, request);
      transferWithResult(result.bytes);
      return result;
    };
  },
};

/** Remembers the totals of a slot's records up to each cursor, because a client may repeat a read. */
class PartialSums {
  private readonly sums = new Map<string, Readonly<Totals>>();

  /** Returns undefined for a cursor that this scan has not given out. */
  resume(slot: number, cursor: Uint8Array): Totals | undefined {
    const sum =
      cursor.length === 0 ? { keys: 0, checksum: 0 } : this.sums.get(`${slot} ${toMapKey(cursor)}`);
    return sum && { ...sum };
  }

  save(slot: number, cursor: Uint8Array, sum: Totals): void {
    this.sums.set(`${slot} ${toMapKey(cursor)}`, sum);
  }
}

function packParts(
  reader: RangeReader,
  { prefix, instances, after }: PartsRequest,
  sums: PartialSums,
): PackedParts {
  const writer = new ByteWriter(partBytes + 64 * KiB);
  const parts: PackedParts['parts'][number][] = [];
  const damagedSlots: number[] = [];
  for (const stored of instances) {
    const { slot } = stored;
    const cursor = parts.length === 0 ? after : noBytes;
    const sizeMax = writer.size + partBytes;
    const sum = sums.resume(slot, cursor);
    let last: MigrationRecord | undefined;
    for (const pair of readSlot(reader, prefix, stored, cursor)) {
      const record = decodeSlotKey(pair.key);
      if (sum !== undefined) addToTotals(sum, record, pair.value);
      if (record.kind === KeyKind.session) continue;
      last = toMigrationRecord(pair);
      encodeRecord(writer, last);
      if (writer.size >= sizeMax) break;
    }
    const cursorStart = writer.size;
    const next = last === undefined ? cursor : encodeRecordCursor(last);
    const isEnd = cursorStart < sizeMax;
    writer.raw(next);
    parts.push([slot, cursorStart, writer.size, isEnd]);
    if (sum !== undefined && !isEnd) sums.save(slot, next, sum);
    else if (sum !== undefined && (sum.keys !== stored.keys || sum.checksum !== stored.checksum))
      damagedSlots.push(slot);
    if (writer.size >= partBytes) break;
  }
  return { bytes: writer.view(), readBytes: writer.size, parts, damagedSlots };
}

function toChangeLists(packed: PackedParts, { after, since }: PartsRequest): PackedParts {
  const writer = new ByteWriter();
  const parts = splitBackupParts(packed).map(({ slot, records, next, end }, n) => {
    const isOnlyPart = end && (n > 0 || after.length === 0);
    writer.raw(encodeChangeList(records, since?.[n] ?? 0, isOnlyPart));
    const cursorStart = writer.size;
    writer.raw(next);
    return [slot, cursorStart, writer.size, end] as const;
  });
  return { ...packed, bytes: writer.view(), parts };
}

function* readSlot(
  reader: RangeReader,
  prefix: Uint8Array,
  slotInstance: SlotInstance,
  cursor: Uint8Array,
): Generator<Pair, void, void> {
  const all = readKinds.map((kind) => kindRange(prefix, slotInstance, kind));
  const ranges =
    cursor.length === 0 ? all : clipRanges(getKeyAfterCursor(prefix, slotInstance, cursor), all);
  for (const range of ranges) yield* reader.read(range);
}

/** Returns the parts of a result of `readBackupParts`, which alias its buffer. */
export function splitBackupParts({ bytes, parts }: PackedParts): BackupPart[] {
  let start = 0;
  return parts.map(([slot, cursorStart, cursorEnd, end]) => {
    const records = bytes.subarray(start, cursorStart);
    start = cursorEnd;
    return { slot, records, next: bytes.subarray(cursorStart, cursorEnd), end };
  });
}
