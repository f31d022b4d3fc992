/**
 * Searches a replica for its largest keys by branch and bound, one page at a time. It reads only value
 * records, because the metadata of a collection has its size.
 *
 * Invariant: no key is larger than its slot. For example, once the list is full of keys above 1 MB,
 * all slots below 1 MB are finished without being read.
 */
import type { BigKey, BigKeysReply, BigKeysRequest } from '../../../proto/messages.js';
import {
  decodeSlotKey,
  isLastPage,
  KeyKind,
  kindRange,
  readPageInSteps,
} from '../../../storage/index.js';
import { copyBytes, MiB, noBytes, pickHigherKey, startsWith } from '../../runtime/bytes.js';
import type { Clock } from '../../runtime/clock.js';
import { sumBy } from '../../runtime/collections.js';
import { timeSlice, type Pause } from '../../runtime/time-slice.js';
import { LargestKeys } from '../../slots/largest-keys.js';
import { keySuccessor } from '../../slots/pins.js';
import type { Slot } from '../../slots/slot.js';
import { decodeValue, type StoredValue } from '../apply/codecs/value-codec.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import { isExpired } from '../apply/state/stored-values.js';
import { isServing } from '../migration/slot-state.js';
import { decodeCollection, decodeMetadata } from '../values/collections.js';
import { readExpirySummary } from '../values/field-expiry/field-codec.js';
import { decodeHead } from '../values/stream/stream-codec.js';
import { chunkBytes } from '../values/string/chunk-codec.js';

/** One engine read returns at most this many records. The search may yield after each read. */
const recordsPerRead = 256;
/** One BigKeys call reads at most about this many records. */
const recordsPerPageMax = 32_768;
/** One BigKeys call stops after this time, so that a slow disk does not exceed the caller's timeout. */
const pageMsMax = 200;
/** One BigKeys call stops once the key names in its reply have this total size. */
const nameBytesMax = MiB;
/** The search must not evict the blocks that clients use from the cache. */
const snapshotOptions = { fillsCache: false, isForwardOnly: true };

export interface BigKeySource {
  readonly machine: ShardMachine;
  readonly clock: Clock;
  /** Keys that have expired at this log time are left out. */
  readonly logTimeMs: number;
}

/**
 * Reads one page of a search. Only keys with one of the request's prefixes appear in the reply, even
 * as its `resumeKey`. A slot that this replica does not serve stays unfinished.
 */
export function readBigKeysPage(
  source: BigKeySource,
  request: BigKeysRequest,
): Promise<BigKeysReply> {
  return new PageSearch(source, request).run();
}

class PageSearch {
  private readonly source: BigKeySource;
  private readonly request: BigKeysRequest;
  private readonly sortedPrefixes: readonly Uint8Array[];
  private readonly largest: LargestKeys;
  private readonly pause: Pause;
  private readonly endMs: number;
  private reads = 0;
  private keysRead = 0;

  constructor(source: BigKeySource, request: BigKeysRequest) {
    this.source = source;
    this.request = request;
    this.sortedPrefixes = request.prefixes.toSorted((a, b) => Buffer.compare(a, b));
    this.largest = new LargestKeys(request.limit);
    this.pause = timeSlice(source.clock);
    this.endMs = source.clock.monotonicMs() + pageMsMax;
  }

  async run(): Promise<BigKeysReply> {
    const { live } = this.source.machine;
    const { resumeSlot, resumeKey } = this.request;
    const finishedSlots: Slot[] = [];
    const buildReply = (slot: number, key: Uint8Array): BigKeysReply => ({
      keys: this.largest.keys,
      finishedSlots,
      resumeSlot: slot,
      resumeKey: key,
      keysRead: this.keysRead,
    });
    for (const slot of this.sortSlots()) {
      const { instance } = live.slotState(slot);
      let from = this.skipToPrefix(slot === resumeSlot ? resumeKey : noBytes);
      for (;;) {
        // The slot may have migrated during the last read, which may then have missed keys.
        const state = live.slotState(slot);
        if (!isServing(state) || state.instance !== instance) break;
        if (from === undefined || state.keys === 0 || state.bytes < this.bytesMin) {
          finishedSlots.push(slot);
          break;
        }
        if (this.isFull()) return buildReply(slot, from);
        from = await this.readRecords(slot, from);
        await this.pause();
      }
    }
    return buildReply(0, noBytes);
  }

  private get bytesMin(): number {
    return Math.max(this.request.bytesMin, this.largest.bytesMin);
  }

  /** Orders the slots: first the one that the previous page left unfinished, then by descending size. */
  private sortSlots(): readonly Slot[] {
    const { slots, resumeSlot, resumeKey } = this.request;
    const { live } = this.source.machine;
    return (slots as Slot[])
      .map((slot) => {
        const isBegun = slot === resumeSlot && resumeKey.length > 0;
        return { slot, rank: isBegun ? Number.MAX_SAFE_INTEGER : live.slotState(slot).bytes };
      })
      .sort((a, b) => b.rank - a.rank)
      .map(({ slot }) => slot);
  }

  /** Returns whether the page must end. Each page reads at least once, so every search makes progress. */
  private isFull(): boolean {
    if (this.reads === 0) return false;
    return (
      this.keysRead >= recordsPerPageMax ||
      this.source.clock.monotonicMs() >= this.endMs ||
      sumBy(this.largest.keys, ({ key }) => key.length) >= nameBytesMax
    );
  }

  /** Returns the lowest key from `key` on that has one of the prefixes, or undefined if there is none. */
  private skipToPrefix(key: Uint8Array): Uint8Array | undefined {
    const prefix = this.sortedPrefixes.find(
      (each) => startsWith(key, each) || Buffer.compare(each, key) > 0,
    );
    return prefix && pickHigherKey(key, prefix);
  }

  /** Measures the next batch of a slot's keys. Returns the key to resume from, or undefined after the last. */
  private async readRecords(slot: Slot, from: Uint8Array): Promise<Uint8Array | undefined> {
    const { machine } = this.source;
    const { instance } = machine.live.slotState(slot);
    const all = kindRange(machine.prefix, { slot, instance }, KeyKind.value);
    const start = from.length === 0 ? all.start : machine.valueKey(slot, from, { instance });
    const range = { start, end: all.end, lengthMax: recordsPerRead };
    this.reads++;
    await machine.engine.prefetchPage?.(() => range);
    const view = machine.engine.openSnapshot(range, snapshotOptions);
    try {
      const page = await readPageInSteps(view, range);
      this.keysRead += page.length;
      for (const { key, value } of page) this.considerRecord(slot, key, decodeValue(value));
      const last = page.at(-1);
      if (last === undefined || isLastPage(view, page, recordsPerRead)) return undefined;
      return this.skipToPrefix(keySuccessor(decodeSlotKey(last.key).userKey));
    } finally {
      view.close();
    }
  }

  private considerRecord(slot: Slot, engineKey: Uint8Array, value: StoredValue): void {
    const { machine, logTimeMs } = this.source;
    const { type = 'string' } = value;
    if (type === 'lease' || isExpired(value, logTimeMs)) return;
    // The estimate for a sparse string can exceed the size of its slot.
    const bytes = Math.min(measureBytes(type, value), machine.live.slotState(slot).bytes);
    if (bytes < this.bytesMin) return;
    const { userKey } = decodeSlotKey(engineKey);
    if (!this.sortedPrefixes.some((prefix) => startsWith(userKey, prefix))) return;
    const elements = countElements(type, value);
    // A hash whose fields have all expired no longer exists, although its records may.
    if (type === 'hash' && elements === 0) return;
    const { shardId } = this.request;
    const found: BigKey = { key: copyBytes(userKey), type, elements, bytes, slot, shardId };
    this.largest.add(found);
  }
}

type ValueType = Parameters<typeof decodeMetadata>[0];

function measureBytes(type: ValueType, { isExpanded, bytes }: StoredValue): number {
  if (isExpanded !== true) return bytes.length;
  const { size, byteLength } = decodeMetadata(type, bytes);
  // A sparse string, such as a bitmap with one high bit, stores no chunks for its runs of zeros.
  return type === 'string' ? Math.min(byteLength, size * chunkBytes) : byteLength;
}

function countElements(type: ValueType, value: StoredValue): number {
  if (type === 'string') return 1;
  if (value.isExpanded !== true) return decodeCollection(type, value.bytes).size;
  const { size, streamHead } = decodeMetadata(type, value.bytes);
  if (streamHead !== undefined) return decodeHead(streamHead).length;
  return size - (readExpirySummary(value)?.expiredCount ?? 0);
}
