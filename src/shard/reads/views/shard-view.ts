/**
 * A view reads the keys of an interval from one replica, in key order and as they were at one log
 * index. Keys are stored slot by slot, so the view merges the slots with a heap.
 *
 * Invariant: a view's position, slot states and engine snapshot are taken together between two apply
 * batches, after waiting for a read index and for the locks held at that point (D156). For example, it
 * holds every write that was acknowledged before it was opened, and no part of a later entry.
 */
import { EngineClosed, type EngineSnapshot } from '../../../../storage/index.js';
import { MiB, noBytes } from '../../../bytes.js';
import type { Group } from '../../../group/group.js';
import type { Clock } from '../../../observe/clock.js';
import { timeSlice, type Pause } from '../../../observe/time-slice.js';
import {
  findCommonPrefix,
  findIntervalSlot,
  prefixInterval,
  type KeyInterval,
} from '../../../slots/key-interval.js';
import type { Slot } from '../../../slots/slot.js';
import type { KeyValue } from '../../apply/command.js';
import { allSlotsFilter, type SlotFilter } from '../../apply/state/prefix-bitmaps.js';
import type { ShardMachine } from '../../apply/shard-machine.js';
import { SlotOwnership } from '../../migration/slot-state.js';
import { decodeVisibleValue, type ReadGate } from '../read-gate.js';
import { readError } from '../../base/shard-errors.js';
import { pageMsMax } from '../shard-scans.js';
import { MergeHeap } from './merge-heap.js';
import { SlotCursor, type ViewSlot } from './slot-cursor.js';
import {
  describeOwnership,
  surveySlots,
  type SlotSurvey,
  type ViewPosition,
} from './view-position.js';

/** The cursors of a view share this much buffer memory, but each gets at least the minimum. */
const bufferBytes = MiB;
const cursorBufferBytesMin = 512;
/** On a slow disk, this many slots load their first pages in parallel. */
const slotsPerPrefetch = 32;
/** The bytes that a key counts toward a page besides itself and its value. */
const keyOverheadBytes = 32;

export interface ViewQuery {
  readonly range: KeyInterval;
  readonly reverse?: boolean;
  readonly keysOnly?: boolean;
  /** True to include the keys that hold collections. */
  readonly collections?: boolean;
  /** The maximum number of keys. With 0 the view has only its position, and holds nothing. */
  readonly limit?: number;
}

export interface ViewPage {
  /** May be empty before the end, because a page also ends after a time. */
  readonly kvs: readonly KeyValue[];
  readonly done: boolean;
}

/** A view of one shard, on this node or another. */
export interface ShardView {
  readonly position: ViewPosition;
  /** Reads about `bytesMax`, one call at a time. Rejects with KvError, which ends the view. */
  read(bytesMax: number): Promise<ViewPage>;
  /** Releases the view, which also happens with its last page. */
  close(): void;
}

export function countPageBytes({ key, value, lease }: KeyValue): number {
  return key.length + value.length + (lease?.key.length ?? 0) + keyOverheadBytes;
}

export interface ShardViewsOptions {
  readonly group: Group<unknown>;
  readonly machine: ShardMachine;
  readonly gate: ReadGate;
  readonly clock: Clock;
  readonly onFatal: (error: Error) => void;
}

/** Opens the views of one replica. */
export class ShardViews {
  private readonly options: ShardViewsOptions;
  /** All views share one time slice, because many can be read in the same event-loop tick. */
  private readonly pause: Pause;
  private cachedSurvey: { readonly version: number; readonly survey: SlotSurvey } | undefined;

  constructor(options: ShardViewsOptions) {
    this.options = options;
    this.pause = timeSlice(options.clock);
  }

  /** Opens a linearizable view of a non-empty interval. Rejects with KvError. */
  async open(query: ViewQuery): Promise<ShardView> {
    const { group, machine, gate } = this.options;
    await gate.waitForReadIndex();
    const { loadCount } = machine;
    const only = findIntervalSlot(query.range);
    const isInRange = (slot: Slot): boolean =>
      only === undefined || slot === only || machine.listPins(only).includes(slot);
    // Only the current locks matter: a round that locks later was not acknowledged before this call.
    if (machine.locks.size > 0) await gate.waitForLocks(isInRange);
    return group.runBetweenBatches(async () => {
      // Listing all slots takes a millisecond, and the opens of many calls run back to back.
      if (query.limit !== 0 && only === undefined) await this.pause();
      if (group.isRestoring || gate.wasStateReplacedSince(loadCount)) throw readError('restoring');
      // A later round may have begun to apply its pieces. The caller's next attempt waits for it.
      gate.requireNoPartialCommit(isInRange);
      try {
        return this.capture(query);
      } catch (error) {
        throw error instanceof EngineClosed ? readError('closed') : error;
      }
    });
  }

  private capture(query: ViewQuery): ShardView {
    const { group, machine } = this.options;
    const { range, limit } = query;
    const only = findIntervalSlot(range);
    const survey = only === undefined ? this.surveyAllSlots() : surveySlots(machine.live, only);
    const position = {
      shard: group.id,
      generation: group.generation,
      index: group.appliedIndex,
      ...describeOwnership(machine.live, survey, range),
    };
    const usesBitmap = only === undefined && limit !== 0;
    const filter = usesBitmap ? this.openFilter(range) : allSlotsFilter;
    const slots: ViewSlot[] = [];
    for (const { first, last } of limit === 0 ? [] : position.slots)
      for (let slot = first as Slot; slot <= last; slot++) {
        if (!filter.mayMatch(slot)) continue;
        const { keys, instance, ownership, migration, change, pins } = machine.live.slotState(slot);
        // The target of a migration continues at the time of the freeze, not at this shard's time.
        const frozenAtMs = ownership === SlotOwnership.frozen ? migration?.logTimeMs : undefined;
        // A locked slot uses the time of its prepare, because the round may remove a TTL (D173).
        const logTimeMs = frozenAtMs ?? machine.locks.get(slot)?.preparedAtMs ?? machine.logTimeMs;
        // Keys move into a pin without a new change number.
        if (keys > 0)
          slots.push({ slot, instance, logTimeMs, change: pins.length > 0 ? -1 : change });
      }
    return new LocalView({ ...this.options, pause: this.pause, query, position, slots, filter });
  }

  private openFilter(range: KeyInterval): SlotFilter {
    const prefix = findCommonPrefix(range);
    const filter = this.options.machine.prefixBitmaps.openFilter(prefix);
    const { start, end } = prefixInterval(prefix);
    const isWholePrefix = start.length === range.start.length && !Buffer.compare(end, range.end);
    // A slot without keys in a part of the prefix may still have others.
    return isWholePrefix ? filter : { ...filter, markEmpty: () => undefined };
  }

  private surveyAllSlots(): SlotSurvey {
    const { live, layoutVersion: version } = this.options.machine;
    if (this.cachedSurvey?.version !== version)
      this.cachedSurvey = { version, survey: surveySlots(live, undefined) };
    return this.cachedSurvey.survey;
  }
}

interface LocalViewOptions extends ShardViewsOptions {
  readonly pause: Pause;
  readonly query: ViewQuery;
  readonly position: ViewPosition;
  /** The slots that may have keys in the interval. */
  readonly slots: ViewSlot[];
  readonly filter: SlotFilter;
}

class LocalView implements ShardView {
  readonly position: ViewPosition;
  private readonly options: LocalViewOptions;
  private readonly snapshot: EngineSnapshot | undefined;
  private readonly heap: MergeHeap<SlotCursor>;
  private readonly cursorBufferBytes: number;
  private readonly loadCount: number;
  private keysLeft: number;

  constructor(options: LocalViewOptions) {
    const { machine, query, position, slots } = options;
    this.options = options;
    this.position = position;
    this.loadCount = machine.loadCount;
    this.snapshot = slots.length === 0 ? undefined : machine.engine.openSnapshot(machine.range);
    this.heap = new MergeHeap(query.reverse ?? false);
    this.cursorBufferBytes = Math.max(cursorBufferBytesMin, bufferBytes / slots.length);
    this.keysLeft = query.limit ?? Infinity;
  }

  async read(bytesMax: number): Promise<ViewPage> {
    const { clock, slots, onFatal } = this.options;
    const untilMs = clock.monotonicMs() + pageMsMax;
    try {
      // No key can be returned before the first key of every slot is known.
      while (slots.length > 0 && clock.monotonicMs() < untilMs)
        await this.addCursors(slots.splice(-slotsPerPrefetch));
      const kvs = slots.length > 0 ? [] : await this.mergeSlots(bytesMax, untilMs);
      const done = this.keysLeft === 0 || (slots.length === 0 && this.heap.isEmpty);
      if (done) this.close();
      return { kvs, done };
    } catch (error) {
      this.close();
      if (!(error instanceof EngineClosed))
        onFatal(error instanceof Error ? error : new Error(String(error)));
      throw readError('closed');
    }
  }

  close(): void {
    this.snapshot?.close();
  }

  private async addCursors(slots: readonly ViewSlot[]): Promise<void> {
    const { snapshot, cursorBufferBytes: bufferBytesMax } = this;
    if (snapshot === undefined) return;
    const { machine, query, filter, pause } = this.options;
    const { range, reverse = false } = query;
    const source = { snapshot, prefix: machine.prefix, range, reverse, bufferBytesMax };
    const cursors = slots.map((slot) => new SlotCursor(source, slot));
    await Promise.all(cursors.flatMap((cursor) => this.prefetch(cursor) ?? []));
    for (const cursor of cursors) {
      if (this.wasFoundEmpty(cursor.slot)) continue;
      if (!this.enqueue(cursor)) filter.markEmpty(cursor.slot.slot);
      await pause();
    }
  }

  /**
   * Returns true if another reader has meanwhile found no key in the slot, which is still as in this
   * view. Concurrent first readers of a prefix, as after a failover, so share their seeks.
   */
  private wasFoundEmpty({ slot, change }: ViewSlot): boolean {
    const { filter, machine, gate } = this.options;
    if (filter.mayMatch(slot) || machine.getNewestChangeNumber(slot) !== change) return false;
    return !machine.isFlushing && !gate.wasStateReplacedSince(this.loadCount);
  }

  private async mergeSlots(bytesMax: number, untilMs: number): Promise<readonly KeyValue[]> {
    const { query, clock, pause } = this.options;
    const kvs: KeyValue[] = [];
    for (let bytes = 0; bytes < bytesMax && this.keysLeft > 0;) {
      const cursor = this.heap.pop();
      if (cursor === undefined) break;
      const { key, stored } = cursor.take();
      const { kv } = decodeVisibleValue(key, stored, cursor.slot.logTimeMs);
      if (kv !== undefined && (query.collections === true || !kv.type)) {
        const returned = query.keysOnly === true ? { ...kv, value: noBytes } : kv;
        kvs.push(returned);
        bytes += countPageBytes(returned);
        this.keysLeft--;
      }
      if (cursor.needsPage) await this.prefetch(cursor);
      this.enqueue(cursor);
      await pause();
      if (clock.monotonicMs() >= untilMs) break;
    }
    return kvs;
  }

  private prefetch(cursor: SlotCursor): Promise<void> | undefined {
    return this.options.machine.engine.prefetchPage?.(() => cursor.locatePage());
  }

  /** Adds the cursor to the heap, and returns false if it has no more keys. */
  private enqueue(cursor: SlotCursor): boolean {
    const key = cursor.peek();
    if (key !== undefined) this.heap.push(cursor, key);
    return key !== undefined;
  }
}
