/**
 * The source side of a live slot migration: a bulk scan in parts, followed by the changes since the
 * export began, which come from the replicated change index.
 *
 * Invariant: the target keeps the version of a record with the higher change number, so the parts
 * need no common snapshot. For example, a key that is scanned at change 5 and overwritten at change
 * 9 ends at change 9, whichever arrives first.
 */
import {
  decodeSlotKey,
  KeyKind,
  kindsRange,
  slotKey,
  type Engine,
  type KeyRange,
  type Pair,
  type SlotInstance,
} from '../../../storage/index.js';
import { splitIntoChunks } from '../../runtime/collections.js';
import type { Pause } from '../../runtime/time-slice.js';
import type { Slot } from '../../slots/slot.js';
import {
  getChangeRangeAfter,
  decodeChangeKey,
  parseRecordKind,
  type IndexedChange,
  type RecordKind,
} from '../migration/change-index.js';
import type { ChunkPart, MigrationRecord } from '../migration/migration-step.js';
import { readChangeNumber } from '../apply/codecs/record-change.js';

export interface ExportSource {
  readonly engine: Engine;
  /** The prefix of all engine keys of this replica. */
  readonly prefix: Uint8Array;
  readonly slot: Slot;
  /** Identifies this shard's current copy of the slot; see `SlotState.instance`. */
  readonly instance: number;
  /** Awaited after each engine read. If it rejects, the export fails. */
  readonly pause?: Pause;
}

/** The size limits of one exported part. */
export interface ChunkLimits {
  /** The maximum total size of keys and values. Both limits must be positive. */
  readonly bytesMax: number;
  /** The maximum number of records. */
  readonly lengthMax: number;
}

/**
 * The number of changed values fetched per engine lookup. It is small, because values past the
 * limit are discarded.
 */
const valuesPerLookup = 16;
const indexPageBytes = 256 * 1024;

/**
 * The ranges of key kinds to copy, in order. The target rebuilds the indexes that lie between them.
 */
const scannedKinds = [
  [KeyKind.value, KeyKind.session],
  [KeyKind.element, KeyKind.element],
  [KeyKind.garbage, KeyKind.garbage],
] as const;

/**
 * Reads the part of the scan after `cursor`, or the first part if the cursor is empty. It has at
 * least one record unless the slot is exhausted; an oversized record is sent alone.
 */
export async function readScanPart(
  source: ExportSource,
  cursor: Uint8Array,
  limits: ChunkLimits,
): Promise<ChunkPart> {
  const { prefix, slot, instance } = source;
  const ranges = listScanRanges(prefix, { slot, instance }, cursor);
  const { found, end } = await takeWithinLimits(iterateRanges(source, ranges, limits), limits);
  const records = found.map(toMigrationRecord);
  const last = records.at(-1);
  const next = last === undefined ? cursor : encodeRecordCursor(last);
  return { slot, progress: { kind: 'scan', after: cursor, next, end }, records };
}

/** Lists the key ranges that remain of a slot's scan after `cursor`, in ascending order. */
export function listScanRanges(
  prefix: Uint8Array,
  slotInstance: SlotInstance,
  cursor: Uint8Array,
): readonly KeyRange[] {
  const all = scannedKinds.map(([first, last]) => kindsRange(prefix, slotInstance, first, last));
  if (cursor.length === 0) return all;
  return clipRanges(getKeyAfterCursor(prefix, slotInstance, cursor), all);
}

/** Converts an engine entry to a migration record. */
export function toMigrationRecord({ key, value: stored }: Pair): MigrationRecord {
  const { kind, userKey } = decodeSlotKey(key);
  return buildMigrationRecord(parseRecordKind(kind), userKey, stored);
}

/** Encodes a record's kind and key as a cursor, for `getKeyAfterCursor`. */
export function encodeRecordCursor({
  kind,
  key,
}: Pick<MigrationRecord, 'kind' | 'key'>): Uint8Array {
  return Buffer.concat([Buffer.of(kind), key]);
}

/** Returns the smallest engine key after the record that a cursor names. */
export function getKeyAfterCursor(
  prefix: Uint8Array,
  slotInstance: SlotInstance,
  cursor: Uint8Array,
): Uint8Array {
  const kind = parseRecordKind(cursor[0] ?? 0);
  return Buffer.concat([slotKey(prefix, slotInstance, kind, cursor.subarray(1)), Buffer.of(0)]);
}

/** Returns the parts of the ascending `ranges` that lie at or after `start`. */
export function clipRanges(start: Uint8Array, ranges: readonly KeyRange[]): readonly KeyRange[] {
  return ranges
    .filter(({ end }) => Buffer.compare(start, end) < 0)
    .map((range) => (Buffer.compare(start, range.start) > 0 ? { ...range, start } : range));
}

/**
 * Yields the entries of each range in turn. Each range is read as of the time its iteration begins.
 */
export async function* iterateRanges(
  { engine, pause }: ExportSource,
  ranges: readonly KeyRange[],
  { bytesMax, lengthMax }: ChunkLimits,
): AsyncGenerator<Pair, void, void> {
  for (const range of ranges) {
    const iterator = engine.iterate({ ...range, pageBytesMax: bytesMax, pageLengthMax: lengthMax });
    try {
      for (;;) {
        const page = await iterator.next();
        await pause?.();
        if (page.length === 0) break;
        yield* page;
      }
    } finally {
      await iterator.close();
    }
  }
}

/** Collects entries up to the limits, but at least one. `end` is true if the input is exhausted. */
export async function takeWithinLimits<T extends Pair>(
  pairs: AsyncIterable<T>,
  { bytesMax, lengthMax }: ChunkLimits,
): Promise<{ readonly found: readonly T[]; readonly end: boolean }> {
  const found: T[] = [];
  let bytes = 0;
  for await (const pair of pairs) {
    bytes += pair.key.length + pair.value.length;
    const isFull = bytes > bytesMax || found.length >= lengthMax;
    if (isFull && found.length > 0) return { found, end: false };
    found.push(pair);
  }
  return { found, end: true };
}

/**
 * Reads a migration's changes after change number `after`, or returns undefined if there are none.
 * Changes are never split, and at least one is returned even if it exceeds `bytesMax`. Records that
 * a later change overwrote are omitted.
 */
export async function readChangesPart(
  source: ExportSource,
  { migration, after }: { readonly migration: number; readonly after: number },
  { bytesMax, lengthMax }: ChunkLimits,
): Promise<ChunkPart | undefined> {
  const { engine, prefix, slot, instance, pause } = source;
  const range = getChangeRangeAfter(prefix, { slot, instance }, { migration, change: after });
  const iterator = engine.iterate({ ...range, pageBytesMax: indexPageBytes, keysOnly: true });
  const collector = new ChangeCollector();
  try {
    for (let page = await iterator.next(); page.length > 0; page = await iterator.next()) {
      const entries = page.map(({ key }) => decodeChangeKey(key));
      for (const group of splitIntoChunks(entries, valuesPerLookup)) {
        const keys = group.map(({ kind, key }) => slotKey(prefix, { slot, instance }, kind, key));
        const stored = await engine.getManyWithinBytes(keys, bytesMax);
        for (const [n, entry] of group.entries()) {
          const value = stored[n];
          // Null means that the lookup hit its byte limit, so fetch the remaining values one by
          // one.
          const [found] = value === null ? await engine.getMany(keys.slice(n, n + 1)) : [value];
          collector.add(entry, found);
          if (
            collector.hasCompleteChange &&
            (collector.bytes > bytesMax || collector.length > lengthMax)
          )
            return collector.toChunkPart(slot, after);
        }
        await pause?.();
      }
    }
    collector.endChange();
    return collector.hasCompleteChange ? collector.toChunkPart(slot, after) : undefined;
  } finally {
    await iterator.close();
  }
}

/**
 * Collects the newest record of each key. The records of the current change are kept apart until it
 * is complete.
 */
class ChangeCollector {
  bytes = 0;
  private lastCompleteChange = 0;
  private currentChange = 0;
  private readonly records = new Map<string, MigrationRecord>();
  private readonly currentRecords = new Map<string, MigrationRecord>();

  /** The number of records collected so far. */
  get length(): number {
    return this.records.size + this.currentRecords.size;
  }

  get hasCompleteChange(): boolean {
    return this.lastCompleteChange > 0;
  }

  add({ change, kind, key }: IndexedChange, stored: Uint8Array | undefined): void {
    if (change > this.currentChange) this.endChange();
    this.currentChange = change;
    // Skip a record that a later change overwrote, because it is sent with that change. This keeps
    // each change within its original size. Nothing is lost, as all changes up to the freeze are
    // sent.
    if (stored !== undefined && readChangeNumber(kind, stored) > change) return;
    const name = `${kind}/${Buffer.from(key).toString('latin1')}`;
    this.bytes += key.length + (stored?.length ?? 0);
    // A missing record was deleted by this change, or by a later one that will also be sent.
    this.currentRecords.set(
      name,
      stored === undefined
        ? { kind, key, change, stored }
        : buildMigrationRecord(kind, key, stored),
    );
  }

  /** Marks the current change as complete. */
  endChange(): void {
    for (const [name, record] of this.currentRecords) this.records.set(name, record);
    this.currentRecords.clear();
    this.lastCompleteChange = this.currentChange;
  }

  toChunkPart(slot: Slot, after: number): ChunkPart {
    const progress = { kind: 'changes', after, through: this.lastCompleteChange } as const;
    return { slot, progress, records: [...this.records.values()] };
  }
}

function buildMigrationRecord(
  kind: RecordKind,
  key: Uint8Array,
  stored: Uint8Array,
): MigrationRecord {
  return { kind, key, change: readChangeNumber(kind, stored), stored };
}
