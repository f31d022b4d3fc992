/**
 * Applies FLUSHALL and FLUSHDB with range deletes. Session records stay, so that a retry is still deduplicated,
 * and change numbers keep rising. For example, a shard without sessions needs one range
 * delete, however many keys it has.
 *
 * Invariant: a range delete cannot be part of a batch, so a flush is an apply batch of its own
 * and deletes before its applied index is written. It reads only slot states, session records and
 * keys of other databases, which it leaves unchanged until then. A replay after a crash therefore has the same result.
 * Each slot loses its values first and at once, so no value is ever without its elements.
 */
import {
  decodeSlotKey,
  keyIndexRange,
  KeyKind,
  kindRange,
  slotRange,
  type Engine,
  type KeyRange,
} from '../../../../storage/index.js';
import { KiB, noBytes } from '../../../runtime/bytes.js';
import type { Pause } from '../../../runtime/time-slice.js';
import { getDatabasePrefix, getDatabaseSlot } from '../../../slots/databases.js';
import { prefixInterval } from '../../../slots/key-interval.js';
import { isPin } from '../../../slots/pins.js';
import { slotOf, type Slot } from '../../../slots/slot.js';
import {
  createSlotFilter,
  intersectRanges,
  mergeSpans,
  slotsToSpans,
  subtractSpans,
  toSortedSpans,
  type SlotSpan,
} from '../../../slots/slot-spans.js';
import { splitValueRange } from '../state/database-ranges.js';
import { hasAnyKey } from '../../migration/orphaned-ranges.js';
import { SlotOwnership } from '../../migration/slot-state.js';
import { hasPinInTransfer } from './apply-pin.js';
import { addChecksum, computeRecordChecksum } from '../codecs/content-checksum.js';
import { buildSessionExpiry, encodeExpiryKey } from '../state/expiry-index.js';
import type { NextExpiryTimes } from '../state/next-expiry-times.js';
import type { RecentRemovals } from '../state/recent-removals.js';
import { decodeSessionRecord } from '../codecs/value-codec.js';
import type { WorkingState } from '../state/working-state.js';

export interface FlushContext {
  readonly engine: Engine;
  readonly state: WorkingState;
  /** The slots that have a stored state, in ascending order. No other slot has data. */
  readonly storedSlots: readonly Slot[];
  readonly removals: RecentRemovals;
  readonly dueTimes: NextExpiryTimes;
  readonly pause: Pause;
}

const sessionPageBytes = 256 * KiB;

/**
 * Deletes the keys of the hash slots in `spans` and of their pins. Returns the hash slots that have
 * no key left. The others are migrating, or have keys on another shard. If `scope` names a
 * numbered database, only its slot is flushed, and only if that holds no other keys.
 */
export async function applyFlush(
  context: FlushContext,
  spans: readonly SlotSpan[],
  scope: number,
): Promise<readonly SlotSpan[]> {
  const { engine, state, storedSlots, pause } = context;
  const hashSlots =
    scope === 0 ? mergeSpans(spans) : await findDatabaseSpans(context, spans, scope);
  const isCovered = createSlotFilter(hashSlots);
  const flushed = new Set(
    storedSlots.filter((slot) => mayHaveData(state, slot) && isFlushable(state, slot, isCovered)),
  );
  markFlush(state, flushed, scope);
  const keysBefore = state.keys;
  const withSessions = new Set<Slot>();
  for (const slot of flushed) {
    // Every session has an expiry, so most slots of a shard without sessions need no read.
    if (state.slot(slot).expiring && (await hasAnyKey(engine, getSessionRange(state, slot))))
      withSessions.add(slot);
    resetSlot(context, slot);
    await pause();
  }
  // Reads and range deletes are not interleaved, because RocksDB sorts all recent range deletes
  // again for the first read after each.
  for (const range of listRangesToClear(context, flushed, withSessions)) {
    await engine.clear(range);
    await pause();
  }
  if (state.keys < keysBefore) await dropIndexEntries(context, scope);
  for (const slot of withSessions) await recountSessions(context, slot);
  return listEmptiedSlots(context, hashSlots);
}

/**
 * Returns those of the hash slots that have no key left. A slot without a state or a lock of its own
 * is empty if the shard has owned it since its bootstrap, so such slots are handled as spans. Visiting
 * all 16,384 slots would cost every replica several milliseconds, even in an empty shard.
 */
function listEmptiedSlots(
  { state, storedSlots }: FlushContext,
  hashSlots: readonly SlotSpan[],
): readonly SlotSpan[] {
  const isCovered = createSlotFilter(hashSlots);
  const isEmptied = (slot: Slot): boolean =>
    isFlushable(state, slot, isCovered) &&
    state.slot(slot).pins.every((pin) => isFlushable(state, pin.slot, isCovered));
  const withState = [...storedSlots, ...state.changed.keys()];
  const locked = [...state.locks.rounds()].flatMap(({ slots }) => [...slots]);
  const kept = [...withState, ...locked].filter((slot) => isCovered(slot) && !isEmptied(slot));
  const known = mergeSpans([...(state.initialSlots ?? []), ...toSortedSpans(withState)]);
  return subtractSpans(intersectRanges(known, hashSlots), toSortedSpans(kept));
}

/**
 * Removes the flushed keys from the key index. The entries of a database other than 0 form one
 * range, which is deleted. In other flushes, the entries are interleaved with those of keys that
 * remain, such as the keys of a migrating slot. Usually few keys remain, so the whole index is
 * deleted and rebuilt.
 */
async function dropIndexEntries({ engine, state }: FlushContext, database: number): Promise<void> {
  const { keyIndex } = state;
  if (keyIndex.phase === 'absent') return;
  if (database !== 0)
    return engine.clear(
      keyIndexRange(keyIndex.prefix, prefixInterval(getDatabasePrefix(database))),
    );
  const batch = engine.batch();
  keyIndex.restart(batch, state.keys === 0 ? keyIndex.phase : 'building');
  await engine.write(batch, { sync: false });
  await engine.clear(keyIndex.range);
}

/** Tells watchers which hash slots lose keys, because these keys get no events. */
function markFlush(state: WorkingState, flushed: ReadonlySet<Slot>, database: number): void {
  const hashSlots = new Set<Slot>();
  for (const slot of flushed) {
    const { keys, pins } = state.slot(slot);
    if (keys > 0) hashSlots.add(pins[0] === undefined ? slot : slotOf(pins[0].key));
  }
  const spans = toSortedSpans(hashSlots);
  if (spans.length > 0) state.events?.addMark({ kind: 'flush', hashSlots: spans, database });
}

/**
 * Returns the slot of a numbered database, if it is among `spans` and holds no other keys. A range
 * delete would also remove the elements of such other keys, because a slot stores the elements of all
 * its collections together, and not in the order of their keys.
 */
async function findDatabaseSpans(
  { engine, state }: FlushContext,
  spans: readonly SlotSpan[],
  database: number,
): Promise<readonly SlotSpan[]> {
  const slot = getDatabaseSlot(database);
  if (!createSlotFilter(spans)(slot) || state.slot(slot).pins.length > 0) return [];
  for (const range of splitValueRange(state.prefix, state.getSlotInstance(slot), database).outside)
    if (await hasAnyKey(engine, range)) return [];
  return slotsToSpans([slot]);
}

/**
 * Returns false for a slot whose records are being copied or moved. Range deletes bypass the change
 * index, so a migration's target would keep the keys. A locked slot stays too.
 */
function isFlushable(
  state: WorkingState,
  slot: Slot,
  isCovered: (hashSlot: Slot) => boolean,
): boolean {
  if (state.locks.has(slot)) return false;
  const slotState = state.slot(slot);
  if (slotState.ownership !== SlotOwnership.owned) return false;
  const [pin] = slotState.pins;
  if (isPin(slot)) return pin !== undefined && isCovered(slotOf(pin.key));
  return isCovered(slot) && !hasPinInTransfer(state, slotState);
}

function mayHaveData(state: WorkingState, slot: Slot): boolean {
  const { bytes, expiring } = state.slot(slot);
  return bytes > 0 || expiring;
}

function getSessionRange(state: WorkingState, slot: Slot): KeyRange {
  return kindRange(state.prefix, state.getSlotInstance(slot), KeyKind.session);
}

/** Gives a slot the state of an empty one, with a new change number. */
function resetSlot({ state, removals, dueTimes }: FlushContext, slot: Slot): void {
  const slotState = state.getMutableSlotState(slot);
  removals.addAll(slot, slotState.change);
  dueTimes.remove(slot);
  state.nextChange(slot);
  state.keyJournalBatch?.markReplaced(slot);
  state.sessionChecksums.forget(slot);
  state.keys -= slotState.keys;
  state.tallyChanges.push({ kind: 'empty', slot });
  Object.assign(slotState, { expiring: false, keys: 0, bytes: 0, checksum: 0 });
}

/** Lists ascending ranges, each of which extends to the next record that must stay. */
function* listRangesToClear(
  { state, storedSlots }: FlushContext,
  flushed: ReadonlySet<Slot>,
  withSessions: ReadonlySet<Slot>,
): Generator<KeyRange> {
  let pending: KeyRange | undefined;
  for (const slot of storedSlots) {
    if (flushed.has(slot)) {
      const { start, end } = slotRange(state.prefix, slot);
      pending = { start: pending?.start ?? start, end };
      if (!withSessions.has(slot)) continue;
      const sessions = getSessionRange(state, slot);
      // The zero byte adds no key to the range. RocksDB compacts a range delete by the size that it
      // estimates from its index, where the block of the slot's last value can have the key
      // `sessions.start`. A range that ends there would not count this block, of up to 1 MiB.
      yield { start: pending.start, end: Buffer.concat([sessions.start, Buffer.of(0)]) };
      pending = { start: sessions.end, end };
    } else if (pending !== undefined && mustKeepRange(state, slot)) {
      yield pending;
      pending = undefined;
    }
  }
  if (pending !== undefined) yield pending;
}

/** A migrating slot may have a change index or tombstones even if it has no records. */
function mustKeepRange(state: WorkingState, slot: Slot): boolean {
  const { ownership } = state.slot(slot);
  if (ownership === SlotOwnership.absent) return false;
  return ownership !== SlotOwnership.owned || mayHaveData(state, slot);
}

/**
 * Adds a slot's session records to its totals, and restores their entries in the expiry index.
 * There may be millions, so these are written page by page, ahead of the batch.
 */
async function recountSessions({ engine, state, pause }: FlushContext, slot: Slot): Promise<void> {
  const slotState = state.getMutableSlotState(slot);
  const slotInstance = state.getSlotInstance(slot);
  slotState.expiring = true;
  const pages = engine.iterate({ ...getSessionRange(state, slot), pageBytesMax: sessionPageBytes });
  try {
    for (let page = await pages.next(); page.length > 0; page = await pages.next()) {
      const entries = engine.batch();
      for (const { key, value } of page) {
        const clientId = decodeSlotKey(key).userKey;
        const checksum = computeRecordChecksum(KeyKind.session, clientId, value);
        slotState.bytes += clientId.length + value.length;
        slotState.checksum = addChecksum(slotState.checksum, checksum);
        const due = buildSessionExpiry(clientId, decodeSessionRecord(value).lastNotAfterMs);
        entries.put(encodeExpiryKey(state.prefix, slotInstance, { slot, ...due }), noBytes);
        state.dueTimes.add(slot, due);
      }
      await engine.write(entries, { sync: false });
      await pause();
    }
  } finally {
    await pages.close();
  }
}
