/**
 * These engine tasks read the watch history on disk. They run in a worker thread unless there are
 * few records, fill neither the record cache nor the block cache, and write nothing.
 */
import type { CopiedRecord } from '../../../../proto/messages.js';
import type { LogIndex } from '../../../../raft/index.js';
import type { EngineTask, KeyRange } from '../../../../storage/engine.js';
import { asBuffer, copyIfShared, KiB, MiB } from '../../../runtime/bytes.js';
import { PrefixTree, type WatchedKeys } from '../prefix-tree.js';
import { copyWantedEvents, decodeEvents, selectEventsByPrefix } from '../shard-event.js';
import {
  decodeLastIndex,
  decodeRecord,
  encodeRecordKey,
  type Activation,
  type EncodedEntry,
} from './history-codec.js';

/** A task reads no further record once it has read this many bytes. */
export const scannedBytesMax = 4 * MiB;
/**
 * A page ends once its events reach this size. A log entry is never split, so a page can be larger
 * by one entry.
 */
export const pageBytesMax = 256 * KiB;
/** One step of trimming deletes about this many keys, which takes the event loop a few milliseconds. */
const trimmedKeysMax = 1000;
/** A page for another replica covers at most this many records, which that replica writes in one batch. */
const copiedRecordsMax = 500;

interface PageRequest {
  /** This range contains the records whose log indexes are above `after`, up to `headIndex`. */
  readonly range: KeyRange;
  readonly after: LogIndex;
  readonly headIndex: LogIndex;
  /** The page includes no entry after this log index. */
  readonly until: LogIndex;
  readonly watches: readonly WatchedKeys[];
  /** The task ends the page once it has read this many bytes of records. */
  readonly scanBytes: number;
}

type PageResult =
  | { readonly kind: 'page'; readonly entries: readonly EncodedEntry[]; readonly through: LogIndex }
  /** A record is missing or damaged, so the chain is usable only after `floor`. */
  | { readonly kind: 'broken'; readonly floor: LogIndex };

/**
 * Reads the events after a log index, without the changes of keys that are not watched. It also
 * checks that no record is missing.
 */
export const readHistoryPage: EngineTask<PageRequest, PageResult> = {
  module: import.meta.url,
  name: 'readHistoryPage',
  run: (store, { range, after, headIndex, until, watches, scanBytes }) => {
    const tree = new PrefixTree<WatchedKeys>();
    for (const watch of watches) tree.add(watch, watch);
    const matches = (key: Uint8Array): boolean => tree.matches(key);
    const needsValue = (key: Uint8Array): boolean => tree.some(key, ({ keysOnly }) => !keysOnly);
    const entries: EncodedEntry[] = [];
    let [through, scannedBytes, pageBytes] = [after, 0, 0];
    for (const { key, value } of store.read(range)) {
      const record = decodeRecord(value);
      if (record === undefined) return { kind: 'broken', floor: decodeLastIndex(key) };
      if (record.previousIndex > through) return { kind: 'broken', floor: record.previousIndex };
      for (const { index, events } of record.entries) {
        if (index <= after) continue;
        if (index > until) return { kind: 'page', entries, through: until };
        const wanted = copyWantedEvents(decodeEvents(events), matches, needsValue);
        if (wanted !== undefined) entries.push({ index, events: copyIfShared(wanted) });
        through = index;
        pageBytes += wanted?.length ?? 0;
        if (pageBytes >= pageBytesMax) return { kind: 'page', entries, through };
      }
      scannedBytes += key.length + value.length;
      if (scannedBytes >= scanBytes) return { kind: 'page', entries, through };
    }
    if (through < headIndex) return { kind: 'broken', floor: headIndex };
    return { kind: 'page', entries, through: until };
  },
};

interface CopyRequest extends Pick<PageRequest, 'range' | 'after' | 'scanBytes'> {
  readonly chainKey: Uint8Array;
  /** The page ends at this log index, which must lie within a record. */
  readonly through: LogIndex;
  /** The page omits the changes of keys without this prefix. */
  readonly prefix: Uint8Array;
}

interface CopyResult {
  readonly records: CopiedRecord[];
  /** The page has every event after this log index. */
  readonly after: LogIndex;
}

/**
 * Reads the newest events of a span for another replica, by following the links of the records backwards.
 * It stops at a record that is missing or damaged.
 */
export const readCopiedRecords: EngineTask<CopyRequest, CopyResult> = {
  module: import.meta.url,
  name: 'readCopiedRecords',
  run: (store, { range, chainKey, after, through, prefix, scanBytes }) => {
    const records: CopiedRecord[] = [];
    let [position, scannedBytes, pageBytes] = [through, 0, 0];
    for (let count = 0; position > after && count < copiedRecordsMax; count++) {
      const [pair] = store.read({ start: encodeRecordKey(chainKey, position), end: range.end });
      const record = pair && decodeRecord(pair.value);
      if (record === undefined || record.previousIndex >= position) break;
      const entries: EncodedEntry[] = [];
      for (const { index, events } of record.entries) {
        scannedBytes += events.length;
        if (index <= after || index > through) continue;
        const wanted = selectEventsByPrefix(asBuffer(events), prefix);
        if (wanted.length > 0) entries.push({ index, events: copyIfShared(wanted) });
        pageBytes += wanted.length;
      }
      if (entries.length > 0) records.push({ timeMs: record.timeMs, entries });
      position = record.previousIndex;
      if (pageBytes >= pageBytesMax || scannedBytes >= scanBytes) break;
    }
    return { records: records.reverse(), after: Math.max(after, position) };
  },
};

export interface TrimLimits {
  /** Records that were written after this wall-clock time are kept. */
  readonly untilMs: number;
  /** Trimming stops once it has freed this many bytes. */
  readonly bytesMax: number;
}

interface TrimRequest extends TrimLimits {
  readonly range: KeyRange;
  readonly nowMs: number;
  /**
   * This is the chain's `oldestMs`. It replaces the timestamps of the oldest records if those lie
   * in the future.
   */
  readonly oldestMs: number;
}

interface OldRecords {
  /** Lists the last log index of each record, in ascending order. */
  readonly indexes: readonly LogIndex[];
  readonly activations: readonly Activation[];
  readonly bytes: number;
  /**
   * The oldest remaining record was written at this time. It is undefined if none remains in the
   * range.
   */
  readonly nextMs: number | undefined;
}

/**
 * Lists the oldest records of a chain, for one step of trimming. A damaged record counts as old. If
 * a record's timestamp lies in the future, its age is measured from the time at which it became the
 * chain's oldest.
 */
export const listOldRecords: EngineTask<TrimRequest, OldRecords> = {
  module: import.meta.url,
  name: 'listOldRecords',
  run: (store, { range, untilMs, bytesMax, nowMs, oldestMs }) => {
    const indexes: LogIndex[] = [];
    const activations: Activation[] = [];
    let bytes = 0;
    let substituteMs = oldestMs;
    for (const { key, value } of store.read(range)) {
      const record = decodeRecord(value);
      let timeMs = record?.timeMs ?? untilMs;
      if (timeMs > nowMs) timeMs = substituteMs;
      else substituteMs = nowMs;
      const isFull =
        bytes >= Math.min(bytesMax, scannedBytesMax) ||
        indexes.length + activations.length >= trimmedKeysMax;
      if (isFull || timeMs > untilMs) return { indexes, activations, bytes, nextMs: timeMs };
      indexes.push(decodeLastIndex(key));
      for (const activation of record?.activations ?? []) activations.push(activation);
      bytes += key.length + value.length;
    }
    return { indexes, activations, bytes, nextMs: undefined };
  },
};
