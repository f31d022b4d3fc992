/**
 * Paginated scans over the slots of a shard, in slot order.
 *
 * Invariant: within a page, each slot is read from one engine snapshot. For example, a page never
 * shows half of a transaction, but two slots may reflect different points in time.
 */
import {
  decodeSlotKey,
  EngineClosed,
  isStateDamaged,
  KeyKind,
  kindRange,
} from '../../../storage/index.js';
import { toKvError } from '../../wire/status.js';
import { KiB, pickHigherKey, pickLowerKey } from '../../runtime/bytes.js';
import { asError, KvError } from '../../runtime/errors.js';
import type { Clock } from '../../runtime/clock.js';
import { Semaphore } from '../../runtime/semaphore.js';
import { timeSlice, type Pause } from '../../runtime/time-slice.js';
import { isPin, keySuccessor, prefixSuccessor, type HashSlotSegment } from '../../slots/pins.js';
import { slotCount, type Slot } from '../../slots/slot.js';
import { findPrefixSlot } from '../../slots/key-interval.js';
import { allSlotsFilter, type SlotFilter } from '../apply/state/prefix-bitmaps.js';
import type { KeyValue } from '../apply/command.js';
import { findSlotsOfPrefix } from './index-reader.js';
import { decodeVisibleValue, type ReadLease, type ReadGate, type ReadLevel } from './read-gate.js';
import { encodeCursor, findScanStart, type ScanPosition } from './scan-cursor.js';
import type { Call } from '../base/call.js';
import {
  abandonedError,
  keyMovedError,
  notBootstrappedError,
  notServedError,
  readError,
} from '../base/shard-errors.js';
import type { ShardMachine } from '../apply/shard-machine.js';
import type { ReadDependencies } from './shard-reads.js';
import type { SlotPosition } from './slot-position.js';
import { isServing } from '../migration/slot-state.js';
import { readStringLength } from '../values/string/chunk-codec.js';
import { readJoinedValue } from './joined-reads.js';

/**
 * Limits the slots visited per page, because empty slots are skipped without yielding to the event
 * loop.
 */
const slotsPerPageMax = 2048;
/**
 * After this time a page ends with its current slot, so that a slow disk does not exceed a deadline
 * or the read lease.
 */
export const pageMsMax = 100;
/** The maximum number of bytes read from the engine without yielding. */
const engineReadBytesMax = 256 * KiB;
/** On a slow disk, a scan that finds nothing in a slot prefetches this many slots in parallel. */
const slotsPerPrefetch = 32;

export interface ScanPageRequest {
  /** Only keys that start with these bytes are returned. */
  readonly prefix: Uint8Array;
  /** The only slot to scan, or undefined to scan all slots in order. */
  readonly slot: Slot | undefined;
  /**
   * The previous page's cursor. Without one, the scan starts at the beginning or after `afterKey`.
   */
  readonly cursor: Uint8Array | undefined;
  readonly afterKey: Uint8Array | undefined;
  readonly bytesMax: number;
  /** The maximum number of keys in the page. */
  readonly lengthMax: number;
  readonly keysOnly: boolean;
  /** True to include the keys that hold collections. */
  readonly collections?: boolean;
  readonly level: ReadLevel;
}

export interface ScanPage {
  readonly kvs: readonly KeyValue[];
  /** The cursor from which the next page starts. */
  readonly cursor: Uint8Array;
  readonly done: boolean;
  /** The number of collection keys omitted from the page. */
  readonly leftOut?: number;
  /** Positions of the scanned slots that were ever written. */
  readonly positions: readonly SlotPosition[];
  readonly logTimeMs: number;
}

/** The part of a page that was read from one slot. */
interface SlotPage {
  readonly kvs: readonly KeyValue[];
  /** The number of collection keys omitted from the page. */
  readonly leftOut: number;
  readonly bytes: number;
  readonly done: boolean;
  /** The last key that was read, even if it was omitted or had expired. */
  readonly last: Uint8Array | undefined;
  /** The latest expiry time among the keys hidden as expired, or 0 if there are none. */
  readonly expiredAtMs: number;
  /** True if the whole slot was searched, and has no record with the prefix. */
  readonly isEmptySlot?: boolean;
}

const emptyPage: SlotPage = {
  kvs: [],
  leftOut: 0,
  bytes: 0,
  done: true,
  last: undefined,
  expiredAtMs: 0,
};

export type ScanCallback = (error: KvError | undefined, page: ScanPage | undefined) => void;

export class ShardScans {
  private readonly dependencies: ReadDependencies;
  private readonly machine: ShardMachine;
  private readonly gate: ReadGate;
  private readonly clock: Clock;
  /**
   * All pages share one time slice, because a client can request the next page within the same
   * event-loop tick.
   */
  private readonly pause: Pause;
  /** Scans read one expanded string at a time, because each may be far larger than a page. */
  private readonly joinMutex = new Semaphore(1);

  constructor(sources: ReadDependencies, clock: Clock) {
    this.clock = clock;
    this.pause = timeSlice(clock);
    this.dependencies = sources;
    this.machine = sources.machine;
    this.gate = sources.gate;
  }

  scan(request: ScanPageRequest, call: Call, done: ScanCallback): void {
    let position: ScanPosition;
    try {
      position = findScanStart(request);
    } catch (error) {
      done(error instanceof KvError ? error : undefined, undefined);
      return;
    }
    this.gate.whenReadable(request.level, (error, lease) => {
      if (error !== undefined) {
        done(error, undefined);
        return;
      }
      this.readValidPage(request, position, lease, call).then(
        (page) => {
          if (page instanceof KvError) done(page, undefined);
          else done(undefined, page);
        },
        (failure: unknown) => {
          // The node stopped while the scan was paused.
          if (failure instanceof EngineClosed) done(readError('closed'), undefined);
          else if (isStateDamaged(failure)) done(toKvError(failure), undefined);
          else this.dependencies.onFatal(asError(failure));
        },
      );
    });
  }

  private async readValidPage(
    request: ScanPageRequest,
    start: ScanPosition,
    lease: ReadLease,
    call: Call,
  ): Promise<ScanPage | KvError> {
    const { loadCount } = this.machine;
    if (this.canUseIndex(request)) await this.narrowByIndex(request.prefix);
    const page = await this.readPage(request, start, call);
    if (page instanceof KvError) return page;
    if (this.gate.wasStateReplacedSince(loadCount)) return readError('restoring');
    if (lease?.isLeaseValid() === false) return readError('leaseLost');
    return { ...page, logTimeMs: this.dependencies.nowMs() };
  }

  private async readPage(
    request: ScanPageRequest,
    start: ScanPosition,
    call: Call,
  ): Promise<Omit<ScanPage, 'logTimeMs'> | KvError> {
    const kvs: KeyValue[] = [];
    const positions: SlotPosition[] = [];
    const { bytesMax, lengthMax } = request;
    const untilMs = this.clock.monotonicMs() + pageMsMax;
    let { slot: home, from } = start;
    let [bytes, leftOut] = [0, 0];
    let end: ScanPosition | undefined;
    const lastSlot = request.slot ?? slotCount - 1;
    let prefetchedSlot = -1;
    const filter = this.openFilter(request);
    for (let slotsVisited = 0; end === undefined; slotsVisited++) {
      // A slot's snapshot and log time are taken together, so a later lock does not matter.
      while (this.machine.locks.size > 0 && this.isSegmentLocked(home, from, request.prefix)) {
        const error = await this.gate.waitForUnlock(this.machine.findSegment(home, from).slot);
        if (error !== undefined) return error;
      }
      const segment = this.machine.findSegment(home, from);
      const { slot } = segment;
      const state = this.machine.slotState(slot);
      if (!isServing(state) || this.gate.isSlotBehindToken(slot, request.level)) {
        if (!this.machine.isInitialized) return notBootstrappedError();
        if (slotsVisited === 0) return notServedError(state, slot);
        // End the page here: this slot is on another shard, or was just imported and is older than
        // the session token.
        end = { slot: home, from };
        break;
      }
      const room = { bytesMax: bytesMax - bytes, lengthMax: lengthMax - kvs.length };
      const { lastPin } = this.machine.slotState(home);
      // Skip an empty slot by its key count, because an engine read costs about 30 us.
      const isRead = state.keys > 0 && filter.mayMatch(slot);
      const found = isRead ? await this.scanSegment(request, segment, from, room, call) : emptyPage;
      if (found instanceof KvError) return found;
      // The slot may have migrated during the read, or keys may have been pinned or unpinned.
      const now = this.machine.slotState(slot);
      if (!isServing(now) || now.epoch !== state.epoch) return notServedError(now, slot);
      const isSame = isSameSegment(segment, this.machine.findSegment(home, from));
      if (!isSame || this.machine.slotState(home).lastPin !== lastPin) return keyMovedError();
      if (isRead && found.isEmptySlot === true) filter.markEmpty(slot);
      kvs.push(...found.kvs);
      bytes += found.bytes;
      leftOut += found.leftOut;
      positions.push(
        ...this.gate.getPositions(slot, found.expiredAtMs).filter(({ revision }) => revision > 0),
      );
      if (!found.done) {
        end = { slot: home, from: found.last === undefined ? from : keySuccessor(found.last) };
        break;
      }
      if (continuesAfterSegment(segment, request.prefix)) {
        // End the page here, because the next keys are stored in another slot (a pin or its hash
        // slot). Reading them from a second snapshot could show half of a write.
        end = { slot: home, from: segment.end ?? from };
        break;
      }
      if (home >= lastSlot) break;
      home = (home + 1) as Slot;
      from = request.prefix;
      const isFull = bytes >= bytesMax || kvs.length >= lengthMax;
      const isLate = (isRead || this.machine.locks.size > 0) && this.clock.monotonicMs() >= untilMs;
      if (isFull || isLate || slotsVisited >= slotsPerPageMax) end = { slot: home, from };
      else if (isRead && found.last === undefined && home > prefetchedSlot)
        prefetchedSlot = await this.prefetchSlots(home, request.prefix, filter);
    }
    const cursor = end ? encodeCursor(normalizeScanPosition(end, request)) : new Uint8Array();
    return { kvs, cursor, done: end === undefined, positions, leftOut };
  }

  /** Returns whether the scan must wait for a lock. An empty slot counts too, as its round may add keys. */
  private isSegmentLocked(home: Slot, from: Uint8Array, prefix: Uint8Array): boolean {
    const { slot } = this.machine.findSegment(home, from);
    return this.gate.isLocked(slot) && (findPrefixSlot(prefix) ?? home) === home;
  }

  private canUseIndex({ prefix, slot }: ScanPageRequest): boolean {
    const spansSlots = (slot ?? findPrefixSlot(prefix)) === undefined;
    return spansSlots && prefix.length > 0 && this.machine.keyIndex.phase === 'complete';
  }

  /**
   * Asks the key index which slots have keys with the prefix, so that even the first scan of that
   * prefix skips all other slots.
   */
  private narrowByIndex(prefix: Uint8Array): Promise<void> {
    const { machine, pause } = this;
    return machine.prefixBitmaps.narrow(prefix, () => findSlotsOfPrefix(machine, prefix, pause));
  }

  /** Returns the slots worth reading: those of the prefix's tag, or else those in its bitmap. */
  private openFilter({ prefix, slot }: ScanPageRequest): SlotFilter {
    if (slot !== undefined) return allSlotsFilter;
    const only = findPrefixSlot(prefix);
    if (only === undefined) return this.machine.prefixBitmaps.openFilter(prefix);
    return { ...allSlotsFilter, mayMatch: (each) => each === only || isPin(each) };
  }

  /**
   * On a slow disk, loads the blocks at which the scan will seek in the slots from `first` on.
   * Returns the last slot that was covered.
   */
  private async prefetchSlots(
    first: Slot,
    prefix: Uint8Array,
    filter: SlotFilter,
  ): Promise<number> {
    const { machine } = this;
    const loading: Promise<void>[] = [];
    let slot = first;
    for (; slot < slotCount && loading.length < slotsPerPrefetch; slot = (slot + 1) as Slot) {
      const { keys, instance } = machine.slotState(slot);
      if (keys === 0 || !filter.mayMatch(slot)) continue;
      const slotInstance = { slot, instance };
      const prefetch = machine.engine.prefetchPage?.(() => ({
        ...kindRange(machine.prefix, slotInstance, KeyKind.value, prefix),
        lengthMax: 1,
      }));
      if (prefetch === undefined) break;
      loading.push(prefetch);
    }
    await Promise.all(loading);
    return slot - 1;
  }

  private async scanSegment(
    { prefix, keysOnly, collections = false }: ScanPageRequest,
    { slot, end: upperBound }: HashSlotSegment,
    from: Uint8Array,
    { bytesMax, lengthMax }: { bytesMax: number; lengthMax: number },
    call: Call,
  ): Promise<SlotPage | KvError> {
    // Writes are applied between the slots of a page, so each slot uses the log time of its own
    // engine snapshot.
    const { logTimeMs } = this.machine;
    const slotInstance = { slot, instance: this.machine.slotState(slot).instance };
    const all = kindRange(this.machine.prefix, slotInstance, KeyKind.value, prefix);
    const start =
      from.length === 0 ? all.start : pickHigherKey(all.start, this.machine.valueKey(slot, from));
    const end =
      upperBound === undefined
        ? all.end
        : pickLowerKey(all.end, this.machine.valueKey(slot, upperBound));
    const range = { start, end };
    const isWholeSlot = upperBound === undefined && Buffer.compare(from, prefix) <= 0;
    const kvs: KeyValue[] = [];
    let [bytes, leftOut, expiredAtMs] = [0, 0, 0];
    let last: Uint8Array | undefined;
    if (Buffer.compare(start, end) >= 0) return emptyPage;
    // Key bytes and expired entries count toward `bytesMax` too, which bounds the work per page.
    const iterator = this.machine.engine.iterate({
      ...range,
      pageBytesMax: Math.min(engineReadBytesMax, Math.max(1, bytesMax)),
      pageLengthMax: lengthMax,
    });
    try {
      for (;;) {
        const page = await iterator.next();
        await this.pause();
        const isEmptySlot = last === undefined && isWholeSlot;
        if (page.length === 0)
          return { kvs, leftOut, bytes, done: true, last, expiredAtMs, isEmptySlot };
        for (const { key, value: stored } of page) {
          const { userKey } = decodeSlotKey(key);
          const { kv, expiredAtMs: hiddenMs } = decodeVisibleValue(userKey, stored, logTimeMs);
          if (kv?.unjoined !== undefined && !keysOnly) {
            // An expanded string gets a page of its own, because its chunks are read from a newer
            // snapshot than the keys before it.
            if (last !== undefined) return { kvs, leftOut, bytes, done: false, last, expiredAtMs };
            const length = readStringLength(kv.unjoined);
            return await this.joinMutex.run(() =>
              this.readExpandedString(slotInstance, userKey, length, call),
            );
          }
          last = userKey;
          bytes += key.length + stored.length;
          expiredAtMs = Math.max(expiredAtMs, hiddenMs);
          if (kv?.type && !collections) leftOut++;
          else if (kv !== undefined) kvs.push(keysOnly ? { ...kv, value: new Uint8Array() } : kv);
          if (bytes >= bytesMax || kvs.length >= lengthMax)
            return { kvs, leftOut, bytes, done: false, last, expiredAtMs };
        }
      }
    } finally {
      await iterator.close();
    }
  }

  /** Returns a page with just this key. If the key is now locked or no longer holds a string, the next page starts at it. */
  private async readExpandedString(
    slotInstance: { readonly slot: Slot; readonly instance: number },
    key: Uint8Array,
    length: number,
    call: Call,
  ): Promise<SlotPage | KvError> {
    if (call.ended) return abandonedError();
    // Many scans start before the size of any value is known, so the memory is checked again.
    call.reservation?.grow(length);
    if (call.reservation?.isRefused === true) return call.reservation.createError();
    const unfinished = { ...emptyPage, done: false };
    if (this.gate.isLocked(slotInstance.slot)) return unfinished;
    const { kv } = await readJoinedValue(this.machine, slotInstance, key, this.pause);
    if (kv === undefined || kv.type) return unfinished;
    return { ...unfinished, kvs: [kv], bytes: kv.value.length, last: key };
  }
}

/**
 * Maps any position at or before the prefix to the start of the slot, so that equivalent positions
 * have the same cursor.
 */
function normalizeScanPosition(
  { slot, from }: ScanPosition,
  { prefix }: ScanPageRequest,
): ScanPosition {
  return { slot, from: Buffer.compare(from, prefix) <= 0 ? new Uint8Array() : from };
}

function isSameSegment(a: HashSlotSegment, b: HashSlotSegment): boolean {
  if (a.slot !== b.slot || a.end === undefined || b.end === undefined)
    return a.slot === b.slot && a.end === b.end;
  return Buffer.compare(a.end, b.end) === 0;
}

/** Returns true if keys with the prefix may follow this segment in the same hash slot. */
function continuesAfterSegment({ end }: HashSlotSegment, prefix: Uint8Array): boolean {
  if (end === undefined) return false;
  const upperBound = prefixSuccessor(prefix);
  return upperBound.length === 0 || Buffer.compare(end, upperBound) < 0;
}
