/**
 * The uncommitted state of one apply batch: slot states, records and log time. Readers see it only
 * after the batch is in the engine.
 *
 * Every record is written and removed through this class, which keeps the derived data consistent.
 * For example, `put` also updates the slot's key count, size and checksum, and the change index if
 * the slot is being exported.
 */
import {
  instanceRange,
  KeyKind,
  kindRange,
  slotKey,
  slotRange,
  type EngineBatch,
  type KeyRange,
  type Pair,
  type SlotInstance,
} from '../../../../storage/index.js';
import type { ShardClosure } from '../command.js';
import { noBytes } from '../../../runtime/bytes.js';
import { isPin } from '../../../slots/pins.js';
import { slotOf, type Slot } from '../../../slots/slot.js';
import type { SlotSpan } from '../../../slots/slot-spans.js';
import type { DueRecord } from '../codecs/command-codec.js';
import {
  addChecksum,
  computeRecordChecksum,
  subtractChecksum,
} from '../codecs/content-checksum.js';
import { deriveScoreKey } from '../../values/element-codec.js';
import { tallyValue, type TallyChange } from './expiring-keys.js';
import { encodeExpiryKey } from './expiry-index.js';
import type { KeyIndex } from './key-index.js';
import { NextExpiryTimes } from './next-expiry-times.js';
import type { Lease } from '../leases/lease-codec.js';
import type { StoredCheckpoints } from '../leases/stored-checkpoints.js';
import type { CachedRecord, Overlay, RecordId } from './overlay.js';
import type { InsertedKey } from './prefix-bitmaps.js';
import type { RecentRemovals } from './recent-removals.js';
import type { ReceiptBuffer } from '../sessions/receipt-buffer.js';
import type { SessionBuffer } from '../sessions/session-buffer.js';
import type { SessionChecksums } from '../sessions/session-checksums.js';
import type { Locks } from '../transactions/lock-table.js';
import type { StoredRounds } from '../transactions/stored-rounds.js';
import {
  decodeSessionRecord,
  decodeValue,
  encodeSessionRecord,
  type SessionRecord,
  type StoredValue,
} from '../codecs/value-codec.js';
import type { EventBatch } from '../../history/event-batch.js';
import type { JournalBatch } from '../../history/journal/journal-codec.js';
import { findSlotOfKey } from '../../migration/slot-lookup.js';
import { encodeChangeKey, getChangeRange, type RecordKind } from '../../migration/change-index.js';
import {
  absentSlotState,
  copySlotState,
  bootstrapSlotState,
  SlotOwnership,
  type MutableSlotState,
  type SlotMigration,
  type SlotState,
} from '../../migration/slot-state.js';
import { joinChunks } from '../../values/string/chunk-codec.js';
import type { CountDelta } from '../../values/ranks/change-log.js';
import type { RankCache } from '../../values/ranks/rank-cache.js';

/** The shard-wide state that is visible to readers. */
export interface ShardSummary {
  readonly logTimeMs: number;
  /** The number of stored keys, including expired keys that are not yet removed. */
  readonly keys: number;
  /**
   * Whether the shard has records of cluster feature level 4, such as collections. Older binaries
   * must then reject the shard, because they would delete those records as orphaned.
   */
  readonly hasLevel4Records: boolean;
  /** Whether the slot journal is enabled (see slot-journal.ts). */
  readonly hasSlotJournal: boolean;
  /** Whether the shard may have locks or buffered sessions, which older binaries would ignore. */
  readonly hasLevel5Records: boolean;
  /** Whether the shard may have buffered receipts, which older binaries would ignore. */
  readonly hasLevel9Records: boolean;
  readonly closure: ShardClosure;
  /** The change number to which the last forced recovery raises every slot, or 0; see apply-floor.ts. */
  readonly revisionFloor: number;
}

export interface WorkingStateOptions {
  /** The prefix of all engine keys of this replica. */
  readonly prefix: Uint8Array;
  /** The batch's write-back cache of records. */
  readonly overlay: Overlay;
  /** Receives index entries directly, bypassing the overlay, because `apply` never reads them. */
  readonly batch: EngineBatch;
  readonly summary: ShardSummary;
  readonly initialSlots: readonly SlotSpan[] | undefined;
  /** Returns a slot's state before the batch, or undefined if it has no stored state. */
  readonly getStateBefore: (slot: Slot) => SlotState | undefined;
  /** Returns the pins of a hash slot before the batch. */
  readonly getPinsBefore: (home: Slot) => readonly Slot[];
  readonly removals: Pick<RecentRemovals, 'add'>;
  readonly ranks: RankCache;
  readonly events: EventBatch | undefined;
  readonly keyJournalBatch: JournalBatch | undefined;
  readonly rounds: StoredRounds;
  readonly keyIndex: KeyIndex;
  readonly sessionBuffer: SessionBuffer;
  readonly receiptBuffer: ReceiptBuffer;
  readonly sessionChecksums: SessionChecksums;
  readonly leaseCheckpoints: StoredCheckpoints;
}

/**
 * A memoized record lookup. Keys are compared by identity, since the command owns their buffers.
 */
interface RecentLookup extends SlotInstance {
  readonly key: Uint8Array;
  readonly record: CachedRecord;
}

/** A session record that has changed, and is not encoded yet. */
interface ChangedSession {
  readonly slot: Slot;
  readonly clientId: Uint8Array;
  readonly session: SessionRecord;
}

/** A grant, a renewal or a new member, or the end of a lease if `lease` is undefined. */
export interface LeaseChange {
  readonly slot: Slot;
  readonly key: Uint8Array;
  readonly lease: Lease | undefined;
}

export class WorkingState {
  /** The prefix of all engine keys of this replica. */
  readonly prefix: Uint8Array;
  logTimeMs: number;
  /** The number of keys stored in the shard. */
  keys: number;
  hasLevel4Records: boolean;
  hasSlotJournal: boolean;
  hasLevel5Records: boolean;
  hasLevel9Records: boolean;
  closure: ShardClosure;
  revisionFloor: number;
  /** The Raft term of the entry that is being applied. */
  entryTerm = 0;
  /** The log index of the entry that is being applied. */
  entryIndex = 0;
  readonly rounds: StoredRounds;
  readonly keyIndex: KeyIndex;
  readonly sessionBuffer: SessionBuffer;
  readonly receiptBuffer: ReceiptBuffer;
  readonly sessionChecksums: SessionChecksums;
  readonly leaseCheckpoints: StoredCheckpoints;
  /** The locked slots, including the changes of this batch. No command may change one. */
  readonly locks: Locks;
  /** The slots assigned at bootstrap, or undefined if the shard is not bootstrapped yet. */
  initialSlots: readonly SlotSpan[] | undefined;
  /** Copies of the slot states that this batch modified, private until the batch is written. */
  readonly changed = new Map<Slot, MutableSlotState>();
  /** The slots that the current command has edited. */
  private editedSlots = new Set<Slot>();
  /** The keys whose streams this batch deleted or replaced. */
  readonly droppedStreams: Uint8Array[] = [];
  /** The slots in which this batch may have repaired a sorted set, whose cached ranks are then wrong. */
  readonly repairedSlots: Slot[] = [];
  /** The slots whose totals on this replica contradict a step of this batch, which suggests damage. */
  readonly mismatchedSlots: Slot[] = [];
  /** Collects the batch's events for watchers. Undefined if this node has no use for them. */
  readonly events: EventBatch | undefined;
  /** Collects the batch's entries for the key journal. It is undefined while restore points are off. */
  readonly keyJournalBatch: JournalBatch | undefined;
  /** The keys that this batch added to a slot. */
  readonly insertedKeys: InsertedKey[] = [];
  readonly leaseChanges: LeaseChange[] = [];
  readonly tallyChanges: TallyChange[] = [];
  readonly dueTimes = new NextExpiryTimes();
  /** The local copies of slots whose data this batch dropped. */
  private readonly droppedInstances: (SlotInstance & { readonly slot: Slot })[] = [];
  /** The index ranges that this batch made obsolete. */
  private readonly obsoleteRanges: KeyRange[] = [];
  private readonly overlay: Overlay;
  readonly batch: EngineBatch;
  /** Caches the most recently edited slot, because one write reads its state a dozen times. */
  private lastEdited: { readonly slot: Slot; readonly state: MutableSlotState } | undefined;
  private readonly recentLookups: Partial<Record<RecordKind, RecentLookup>> = {};
  /** These records have no bytes in the overlay, and are missing from their slots' totals. */
  private readonly changedSessions = new Map<CachedRecord, ChangedSession>();
  private readonly getStateBefore: WorkingStateOptions['getStateBefore'];
  private readonly getPinsBefore: WorkingStateOptions['getPinsBefore'];
  private readonly removals: WorkingStateOptions['removals'];
  private readonly ranks: RankCache;
  /** The pins that had no stored state before the batch. */
  private readonly newPins: Slot[] = [];

  constructor(options: WorkingStateOptions) {
    const { prefix, overlay, summary, initialSlots, getStateBefore } = options;
    this.prefix = prefix;
    this.overlay = overlay;
    this.batch = options.batch;
    this.logTimeMs = summary.logTimeMs;
    this.keys = summary.keys;
    this.hasLevel4Records = summary.hasLevel4Records;
    this.hasSlotJournal = summary.hasSlotJournal;
    this.hasLevel5Records = summary.hasLevel5Records;
    this.hasLevel9Records = summary.hasLevel9Records;
    this.closure = summary.closure;
    this.revisionFloor = summary.revisionFloor;
    this.rounds = options.rounds;
    this.keyIndex = options.keyIndex;
    this.sessionBuffer = options.sessionBuffer;
    this.receiptBuffer = options.receiptBuffer;
    this.sessionChecksums = options.sessionChecksums;
    this.leaseCheckpoints = options.leaseCheckpoints;
    this.locks = options.rounds.workingLocks;
    this.initialSlots = initialSlots;
    this.getStateBefore = getStateBefore;
    this.getPinsBefore = options.getPinsBefore;
    this.removals = options.removals;
    this.ranks = options.ranks;
    this.events = options.events;
    this.keyJournalBatch = options.keyJournalBatch;
  }

  // ---- slot states

  /** Returns the slot's state, including the changes of this batch. */
  slot(slot: Slot): SlotState {
    if (this.lastEdited?.slot === slot) return this.lastEdited.state;
    return (
      this.changed.get(slot) ??
      this.getStateBefore(slot) ??
      getInitialState(this.initialSlots, slot)
    );
  }

  slotState(slot: Slot): SlotState {
    return this.slot(slot);
  }

  /** Lists the pins (separate slots for hot keys) that were split off the hash slot `home`. */
  listPins(home: Slot): readonly Slot[] {
    const known = this.getPinsBefore(home);
    if (this.newPins.length === 0) return known;
    const fresh = this.newPins.filter((slot) => {
      const [own] = this.slot(slot).pins;
      return own !== undefined && slotOf(own.key) === home && !known.includes(slot);
    });
    return [...known, ...fresh];
  }

  /** Returns the key's slot: its pin if it was split off into one, or else its hash slot. */
  findSlot(key: Uint8Array): Slot {
    return findSlotOfKey(this, key);
  }

  getMutableSlotState(slot: Slot): MutableSlotState {
    if (this.lastEdited?.slot === slot) return this.lastEdited.state;
    let state = this.changed.get(slot);
    if (state === undefined) {
      state = copySlotState(this.slot(slot));
      this.changed.set(slot, state);
      if (isPin(slot) && this.getStateBefore(slot) === undefined) this.newPins.push(slot);
    }
    this.editedSlots.add(slot);
    this.lastEdited = { slot, state };
    return state;
  }

  /** Completes the slot states that the current command has edited, and returns their slots. */
  finishCommand(): readonly Slot[] {
    this.encodeSessions();
    const slots = [...this.editedSlots];
    this.editedSlots = new Set();
    this.lastEdited = undefined;
    return slots;
  }

  getSlotInstance(slot: Slot): SlotInstance {
    return { slot, instance: this.slot(slot).instance };
  }

  /** Allocates the slot's next change number. Call it before each change to the data. */
  nextChange(slot: Slot): number {
    return ++this.getMutableSlotState(slot).change;
  }

  /**
   * Drops this shard's copy of the slot's data. If the slot returns, it gets a new instance number,
   * so the old records are never read again.
   */
  dropData(slot: Slot): void {
    this.encodeSessions();
    const state = this.getMutableSlotState(slot);
    const { bytes, expiring, migration, change } = state;
    const indexed = migration !== undefined && (migration.hasTombstones || change > migration.from);
    // A slot that was never written has no range to clear.
    if (bytes > 0 || expiring || indexed)
      this.droppedInstances.push({ slot, instance: state.instance });
    if (state.keys > 0) this.keyIndex.requestSweep(this.batch);
    this.keyJournalBatch?.markReplaced(slot);
    this.sessionChecksums.forget(slot);
    this.keys -= state.keys;
    this.tallyChanges.push({ kind: 'empty', slot });
    Object.assign(state, { instance: 0, expiring: false, keys: 0, bytes: 0, checksum: 0 });
  }

  /** Schedules the change index of an ended migration for deletion. */
  dropChangeIndex(slot: Slot, { id, from }: SlotMigration): void {
    if (this.slot(slot).change > from)
      this.obsoleteRanges.push(getChangeRange(this.prefix, this.getSlotInstance(slot), id));
  }

  dropTombstones(slot: Slot): void {
    this.obsoleteRanges.push(kindRange(this.prefix, this.getSlotInstance(slot), KeyKind.tombstone));
  }

  /**
   * Lists the key ranges to clear after this batch is written and before the next one.
   *
   * Clearing a range blocks the event loop for 0.1 ms, and hundreds of slots can leave at once, so
   * adjacent absent slots are merged into one range. That is safe because they hold no live data,
   * and a dropped copy of a slot is never written again.
   */
  listRangesToClear(): readonly KeyRange[] {
    const ranges = [...this.obsoleteRanges];
    let span: { first: Slot; last: Slot } | undefined;
    const flushSpan = (): void => {
      if (span === undefined) return;
      const { start } = slotRange(this.prefix, span.first);
      ranges.push({ start, end: slotRange(this.prefix, span.last).end });
      span = undefined;
    };
    for (const instance of this.droppedInstances.toSorted((a, b) => a.slot - b.slot)) {
      if (!this.isAbsent(instance.slot)) ranges.push(instanceRange(this.prefix, instance));
      else if (span !== undefined && this.areSlotsBetweenAbsent(span.last, instance.slot))
        span.last = instance.slot;
      else {
        flushSpan();
        span = { first: instance.slot, last: instance.slot };
      }
    }
    flushSpan();
    return ranges;
  }

  private isAbsent(slot: Slot): boolean {
    return this.slot(slot).ownership === SlotOwnership.absent;
  }

  private areSlotsBetweenAbsent(first: Slot, last: Slot): boolean {
    for (let slot = first + 1; slot < last; slot++) if (!this.isAbsent(slot as Slot)) return false;
    return true;
  }

  // ---- records

  get(slot: Slot, kind: RecordKind, key: Uint8Array): Uint8Array | undefined {
    return this.find(slot, kind, key).value;
  }

  getValue(slot: Slot, key: Uint8Array): StoredValue | undefined {
    const record = this.find(slot, KeyKind.value, key);
    return record.value && (record.decoded ??= decodeValue(record.value));
  }

  /** Joins the chunks of an expanded string, including the changes of this batch. */
  joinString(slot: Slot, metadata: Uint8Array): Promise<Uint8Array> {
    const { instance } = this.slot(slot);
    return joinChunks(metadata, (keys) =>
      this.overlay.readUncached(
        keys.map((key) => ({ slot, instance, kind: KeyKind.element, key })),
      ),
    );
  }

  /** Returns a record with its current bytes. */
  private find(slot: Slot, kind: RecordKind, key: Uint8Array): CachedRecord {
    if (kind === KeyKind.session) this.encodeSessions();
    return this.lookUp(slot, kind, key);
  }

  /** Looks up a record. Memoizes the last one per kind, as a write repeats the same lookups. */
  private lookUp(slot: Slot, kind: RecordKind, key: Uint8Array): CachedRecord {
    const { instance } = this.slot(slot);
    const last = this.recentLookups[kind];
    const isSame = last?.key === key && last.slot === slot && last.instance === instance;
    if (isSame && last.record.isLoaded) return last.record;
    const record = this.overlay.find({ slot, instance, kind, key });
    this.recentLookups[kind] = { slot, instance, key, record };
    return record;
  }

  put(slot: Slot, kind: RecordKind, key: Uint8Array, stored: Uint8Array): void {
    const record = this.find(slot, kind, key);
    if (kind === KeyKind.value && record.value === undefined) this.recordInsert(slot, key);
    this.subtractFromTotals(slot, kind, key, record);
    const checksum = this.addToTotals(slot, kind, key, stored);
    this.overlay.set(record, stored, checksum);
    this.recordInJournal(slot, kind, key, checksum);
    this.recordInChangeIndex(slot, kind, key);
  }

  /** Inserts a record that is known not to exist, so it need not be loaded first. */
  add(slot: Slot, kind: RecordKind, key: Uint8Array, stored: Uint8Array): void {
    if (kind === KeyKind.value) this.recordInsert(slot, key);
    this.recordInJournal(slot, kind, key, this.addToTotals(slot, kind, key, stored));
    this.overlay.put({ slot, instance: this.slot(slot).instance, kind, key }, stored);
    this.recordInChangeIndex(slot, kind, key);
  }

  /**
   * Inserts element records that are known not to exist. They bypass the overlay, so nothing else in
   * this batch may use them.
   */
  addNewElements(slot: Slot, records: readonly Pair[]): void {
    // `addToTotals` also writes the score index. A loop of its own keeps those writes together,
    // because RocksDB inserts ascending keys faster.
    for (const { key, value } of records) {
      const checksum = this.addToTotals(slot, KeyKind.element, key, value);
      this.recordInJournal(slot, KeyKind.element, key, checksum);
    }
    const instance = this.getSlotInstance(slot);
    for (const { key, value } of records) {
      this.batch.put(slotKey(this.prefix, instance, KeyKind.element, key), value);
      this.recordInChangeIndex(slot, KeyKind.element, key);
    }
  }

  private recordInsert(slot: Slot, key: Uint8Array): void {
    this.insertedKeys.push({ slot, key });
    this.keyIndex.addEntry(this.batch, this.getSlotInstance(slot), key);
  }

  /**
   * Adds a record to the slot's counters, checksum and score index. Returns the record's checksum.
   */
  private addToTotals(slot: Slot, kind: RecordKind, key: Uint8Array, stored: Uint8Array): number {
    const sum = computeRecordChecksum(kind, key, stored);
    const state = this.getMutableSlotState(slot);
    state.bytes += key.length + stored.length;
    state.checksum = addChecksum(state.checksum, sum);
    if (kind === KeyKind.session) this.sessionChecksums.add(slot, sum);
    if (kind === KeyKind.value) {
      state.keys++;
      this.keys++;
      tallyValue(this.tallyChanges, slot, key, stored, 1);
    }
    if (kind === KeyKind.element) this.updateScoreIndex(slot, key, stored, 1);
    return sum;
  }

  /** Adds or removes the entry of an element in the score index, if it has one. */
  private updateScoreIndex(
    slot: Slot,
    key: Uint8Array,
    stored: Uint8Array,
    delta: CountDelta,
  ): void {
    const name = deriveScoreKey(key, stored);
    if (name === undefined) return;
    const scoreKey = slotKey(this.prefix, this.getSlotInstance(slot), KeyKind.score, name);
    if (delta > 0) this.batch.put(scoreKey, noBytes);
    else this.batch.delete(scoreKey);
    this.ranks.recordChange(slot, this.slot(slot).change, name, delta);
  }

  remove(slot: Slot, kind: RecordKind, key: Uint8Array): void {
    const record = this.find(slot, kind, key);
    if (record.value === undefined) return;
    if (kind === KeyKind.value) {
      this.removals.add(slot, key, decodeValue(record.value).revision);
      this.keyIndex.removeEntry(this.batch, this.getSlotInstance(slot), key);
    }
    this.subtractFromTotals(slot, kind, key, record);
    this.overlay.set(record, undefined);
    this.recordInJournal(slot, kind, key, undefined);
    this.recordInChangeIndex(slot, kind, key);
  }

  private subtractFromTotals(
    slot: Slot,
    kind: RecordKind,
    key: Uint8Array,
    { value: old, checksum }: CachedRecord,
  ): void {
    if (old === undefined) return;
    const state = this.getMutableSlotState(slot);
    // A damaged record can be larger than the one that was counted, and no total may become negative.
    state.bytes = Math.max(0, state.bytes - key.length - old.length);
    const sum = checksum ?? computeRecordChecksum(kind, key, old);
    state.checksum = subtractChecksum(state.checksum, sum);
    if (kind === KeyKind.session) this.sessionChecksums.subtract(slot, sum);
    if (kind === KeyKind.element) this.updateScoreIndex(slot, key, old, -1);
    if (kind !== KeyKind.value) return;
    if (state.keys > 0) {
      state.keys--;
      this.keys--;
    }
    tallyValue(this.tallyChanges, slot, key, old, -1);
  }

  /**
   * Adds the record to the change index if the slot is being exported, so the target receives it.
   */
  recordInChangeIndex(slot: Slot, kind: RecordKind, key: Uint8Array): void {
    const { ownership, migration, change } = this.slot(slot);
    if (ownership !== SlotOwnership.exporting || migration === undefined) return;
    const entry = { migration: migration.id, change, kind, key };
    this.batch.put(encodeChangeKey(this.prefix, this.getSlotInstance(slot), entry), noBytes);
  }

  /**
   * Adds a write to the key journal, or a deletion if `checksum` is undefined. Sessions are skipped,
   * because backups omit them. Importing slots are skipped, because activation marks them as replaced.
   */
  private recordInJournal(
    slot: Slot,
    kind: RecordKind,
    key: Uint8Array,
    checksum: number | undefined,
  ): void {
    if (this.keyJournalBatch === undefined || kind === KeyKind.session) return;
    if (this.slot(slot).ownership !== SlotOwnership.importing)
      this.keyJournalBatch.add(slot, kind, key, checksum);
  }

  // ---- session records

  getSession(slot: Slot, clientId: Uint8Array): SessionRecord | undefined {
    const record = this.lookUp(slot, KeyKind.session, clientId);
    return (record.session ??= record.value && decodeSessionRecord(record.value));
  }

  /**
   * Replaces a session record. A record has up to 1,024 results, and a command may change it as
   * often, so it is encoded only when its bytes are needed.
   */
  putSession(slot: Slot, clientId: Uint8Array, session: SessionRecord): void {
    const record = this.lookUp(slot, KeyKind.session, clientId);
    // The slot journal stores the slots in the order of their first edit, which is now.
    this.getMutableSlotState(slot);
    this.subtractFromTotals(slot, KeyKind.session, clientId, record);
    this.overlay.set(record, undefined);
    record.session = session;
    this.changedSessions.set(record, { slot, clientId, session });
    this.recordInChangeIndex(slot, KeyKind.session, clientId);
  }

  /** Encodes the changed session records, which brings the sizes and checksums of their slots up to date. */
  private encodeSessions(): void {
    if (this.changedSessions.size === 0) return;
    for (const [record, { slot, clientId, session }] of this.changedSessions) {
      const stored = encodeSessionRecord(session);
      this.overlay.set(record, stored, this.addToTotals(slot, KeyKind.session, clientId, stored));
      record.session = session;
    }
    this.changedSessions.clear();
  }

  // ---- Tombstones. In a migration, they stop a delayed chunk from restoring a deleted record

  /** Returns the number of the change that removed the record, or 0 if it has no tombstone. */
  readTombstone(slot: Slot, kind: RecordKind, key: Uint8Array): number {
    const stored = this.overlay.find(getTombstoneId(this.getSlotInstance(slot), kind, key)).value;
    return stored === undefined ? 0 : Number(Buffer.from(stored).readBigUInt64BE());
  }

  writeTombstone(slot: Slot, kind: RecordKind, key: Uint8Array, change: number): void {
    const stored = Buffer.alloc(8);
    stored.writeBigUInt64BE(BigInt(change));
    this.overlay.put(getTombstoneId(this.getSlotInstance(slot), kind, key), stored);
    const { migration } = this.slot(slot);
    if (migration?.hasTombstones === false)
      this.getMutableSlotState(slot).migration = { ...migration, hasTombstones: true };
  }

  // ---- expiry index

  scheduleExpiry(slot: Slot, dueTimes: Omit<DueRecord, 'slot'>): void {
    const key = encodeExpiryKey(this.prefix, this.getSlotInstance(slot), { slot, ...dueTimes });
    this.batch.put(key, noBytes);
    this.dueTimes.add(slot, dueTimes);
    if (!this.slot(slot).expiring) this.getMutableSlotState(slot).expiring = true;
  }

  unscheduleExpiry(slot: Slot, dueTimes: Omit<DueRecord, 'slot'>): void {
    this.batch.delete(
      encodeExpiryKey(this.prefix, this.getSlotInstance(slot), { slot, ...dueTimes }),
    );
  }
}

export function getTombstoneId(
  { slot, instance }: SlotInstance,
  kind: RecordKind,
  key: Uint8Array,
): RecordId {
  return { slot, instance, kind: KeyKind.tombstone, key: Buffer.concat([Buffer.of(kind), key]) };
}

/**
 * Returns the state of a slot without a stored state: owned if assigned at bootstrap, else absent.
 */
export function getInitialState(
  initialSlots: readonly SlotSpan[] | undefined,
  slot: Slot,
): SlotState {
  const isInitial = initialSlots?.some(({ first, last }) => slot >= first && slot <= last) === true;
  return isInitial ? bootstrapSlotState : absentSlotState;
}
