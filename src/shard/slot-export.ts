/**
 * What the source of a migration reads for the target: a scan of the slot, piece by piece, and then the
 * changes since the export began, from the replicated change index (R70). Each piece is read from a view
 * of its own: the target keeps the newer of two records whatever the order, so pieces may overlap in time.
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
} from '../../storage/index.js';
import type { Pause } from '../observe/time-slice.js';
import type { Slot } from '../slots/slot.js';
import {
  getChangeRangeAfter,
  decodeChangeKey,
  parseRecordKind,
  type IndexedChange,
  type RecordKind,
} from './migration/change-index.js';
import type { ChunkPart, MigrationRecord } from './migration/migration-step.js';
import { readChangeNumber } from './apply/record-change.js';

export interface ExportSource {
  readonly engine: Engine;
  readonly prefix: Uint8Array;
  readonly slot: Slot;
  readonly instance: number;
  /** Awaited after each read of the engine; if it rejects, so does the export. */
  readonly pause?: Pause;
}

/** How much is wanted at one time. */
export interface ChunkLimits {
  /** Keys and values together, both positive. */
  readonly bytesMax: number;
  readonly lengthMax: number;
}

/** Values looked up at one time while changes are gathered, if they are small: what is not used is read in vain. */
const readAhead = 16;
const indexPageBytes = 256 * 1024;

/** What is copied, in this order. The target computes the indexes between them anew. */
const scannedKinds = [
  [KeyKind.value, KeyKind.session],
  [KeyKind.element, KeyKind.element],
  [KeyKind.garbage, KeyKind.garbage],
] as const;

/**
 * The piece of the scan that begins behind `cursor` (empty: at the beginning). At least one record,
 * unless the slot is at its end: a record that is larger than the room comes alone.
 */
export async function readScanPart(
  source: ExportSource,
  cursor: Uint8Array,
  limits: ChunkLimits,
): Promise<ChunkPart> {
  const { prefix, slot, instance } = source;
  const slotInstance = { slot, instance };
  const all = scannedKinds.map(([first, last]) => kindsRange(prefix, slotInstance, first, last));
  const ranges =
    cursor.length === 0 ? all : clipRanges(getKeyAfterCursor(prefix, slotInstance, cursor), all);
  const { found, end } = await takeWithinLimits(iterateRanges(source, ranges, limits), limits);
  const records = found.map(toMigrationRecord);
  const last = records.at(-1);
  const next = last === undefined ? cursor : encodeRecordCursor(last);
  return { slot, progress: { kind: 'scan', after: cursor, next, end }, records };
}

/** The record that a pair of the engine is. */
export function toMigrationRecord({ key, value: stored }: Pair): MigrationRecord {
  const { kind, userKey } = decodeSlotKey(key);
  return buildMigrationRecord(parseRecordKind(kind), userKey, stored);
}

/** Names a record, for `behind`. */
export function encodeRecordCursor({
  kind,
  key,
}: Pick<MigrationRecord, 'kind' | 'key'>): Uint8Array {
  return Buffer.concat([Buffer.of(kind), key]);
}

/** Builds the first engine key behind the record that a cursor names. */
export function getKeyAfterCursor(
  prefix: Uint8Array,
  slotInstance: SlotInstance,
  cursor: Uint8Array,
): Uint8Array {
  const kind = parseRecordKind(cursor[0] ?? 0);
  return Buffer.concat([slotKey(prefix, slotInstance, kind, cursor.subarray(1)), Buffer.of(0)]);
}

/** What ranges in ascending order have from an engine key on. */
export function clipRanges(start: Uint8Array, ranges: readonly KeyRange[]): readonly KeyRange[] {
  return ranges
    .filter(({ end }) => Buffer.compare(start, end) < 0)
    .map((range) => (Buffer.compare(start, range.start) > 0 ? { ...range, start } : range));
}

/** The content of one range after the other, each as it is when its turn comes. */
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

/** As many as there is room for, one at least. `end`: there are no more. */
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
 * The changes of a migration behind `after`, whole ones only, and one even if it is larger than
 * `bytesMax`. Of each change what no later one has touched. Undefined when there is none.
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
      for (let at = 0; at < entries.length; at += readAhead) {
        const group = entries.slice(at, at + readAhead);
        const keys = group.map(({ kind, key }) => slotKey(prefix, { slot, instance }, kind, key));
        const stored = await engine.getManyWithinBytes(keys, bytesMax);
        for (const [n, entry] of group.entries()) {
          const value = stored[n];
          // Values are large: the rest one by one, until there is enough.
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

/** Records by key, the newest of each; those of the last change, which may not be whole yet, apart. */
class ChangeCollector {
  bytes = 0;
  private completeThrough = 0;
  private currentChange = 0;
  private readonly records = new Map<string, MigrationRecord>();
  private readonly currentRecords = new Map<string, MigrationRecord>();

  /** Records so far. */
  get length(): number {
    return this.records.size + this.currentRecords.size;
  }

  get hasCompleteChange(): boolean {
    return this.completeThrough > 0;
  }

  add({ change, kind, key }: IndexedChange, stored: Uint8Array | undefined): void {
    if (change > this.currentChange) this.endChange();
    this.currentChange = change;
    // It was changed again, and is told with that change: so no change is larger than what was asked for
    // when it was made, and nothing of a slot that is frozen is left out.
    if (stored !== undefined && readChangeNumber(kind, stored) > change) return;
    const name = `${kind}/${Buffer.from(key).toString('latin1')}`;
    this.bytes += key.length + (stored?.length ?? 0);
    // What is gone by now was removed by this change or by a later one, which is told again.
    this.currentRecords.set(
      name,
      stored === undefined
        ? { kind, key, change, stored }
        : buildMigrationRecord(kind, key, stored),
    );
  }

  /** No more of the last one comes. */
  endChange(): void {
    for (const [name, record] of this.currentRecords) this.records.set(name, record);
    this.currentRecords.clear();
    this.completeThrough = this.currentChange;
  }

  toChunkPart(slot: Slot, after: number): ChunkPart {
    const progress = { kind: 'changes', after, through: this.completeThrough } as const;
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
