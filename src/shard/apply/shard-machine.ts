/**
 * The replicated state machine that holds a shard's user data. This class decodes a batch of log
 * entries, prefetches its records and runs `CommandApplier` on a `WorkingState`.
 *
 * Readers see a batch only after it is in the engine. For example, `apply` of a put leaves
 * `slotState` unchanged; the new change number appears in `onWritten`.
 */
import type { Entry, LogIndex } from '../../../raft/index.js';
import {
  isStateDamaged,
  KeyKind,
  readAppliedMarker,
  stateMachineKey,
  stateMachineRange,
  slotKey,
  type Engine,
  type EngineBatch,
  type KeyRange,
  type SnapshotStream,
} from '../../../storage/index.js';
import { applyRecount } from './commands/apply-recount.js';
import type { SlotTotals } from './codecs/slot-totals.js';
import type {
  Applied,
  AwaitTask,
  Leadership,
  ResultBudget,
  StateMachine,
} from '../../group/state-machine.js';
import type { Cancel, Clock } from '../../runtime/clock.js';
import { RunQueue } from '../../runtime/run-queue.js';
import { timeSlice, timeSliceMs } from '../../runtime/time-slice.js';
import { isPin, type HashSlotSegment } from '../../slots/pins.js';
import { slotCount, slotOf, type Slot } from '../../slots/slot.js';
import type { SlotSpan } from '../../slots/slot-spans.js';
import {
  isFlushCommand,
  isHashCommand,
  isPieceCommand,
  isRecountCommand,
  isVerifyCommand,
} from './codecs/command-header.js';
import { applyFlush } from './commands/apply-flush.js';
import { CommandApplier } from './commands/command-applier.js';
import { decodeCommand, type Command } from './codecs/command-codec.js';
import { decodeInitialSlots, encodeInitialSlots } from './codecs/slot-span-codec.js';
import type { CommandResult, ShardClosure } from './command.js';
import { StoredCheckpoints } from './leases/stored-checkpoints.js';
import { ExpiringKeys } from './state/expiring-keys.js';
import { readEarliestExpiries } from './state/expiry-index.js';
import { KeyIndex } from './state/key-index.js';
import { NextExpiryTimes } from './state/next-expiry-times.js';
import {
  applyInParts,
  applyPrefetchedCommand,
  canPrefetch,
  prefetchBatch,
} from './incremental-apply.js';
import { clearOrphanedData } from '../migration/orphaned-ranges.js';
import { importPackedChunk } from './commands/packed-import.js';
import { PrefetchPlanner } from './prefetch-planner.js';
import { PrefixBitmaps } from './state/prefix-bitmaps.js';
import { Overlay } from './state/overlay.js';
import { findSlotOfKey, findSegment, type SlotStates } from '../migration/slot-lookup.js';
import {
  copySlotState,
  isServing,
  SlotOwnership,
  tryUpdateCounters,
  type SlotState,
} from '../migration/slot-state.js';
import {
  getInitialState,
  WorkingState,
  type LeaseChange,
  type ShardSummary,
} from './state/working-state.js';
import { RecentRemovals } from './state/recent-removals.js';
import { copySummary, decodeSummary, emptySummary, encodeSummary } from './codecs/summary-codec.js';
import type { Locks } from './transactions/lock-table.js';
import {
  StoredRounds,
  type DecisionRecord,
  type RoundEvent,
} from './transactions/stored-rounds.js';
import { ReceiptBuffer } from './sessions/receipt-buffer.js';
import { writeBackReceipts } from './sessions/receipts.js';
import { SessionBuffer } from './sessions/session-buffer.js';
import { SessionChecksums } from './sessions/session-checksums.js';
import { listSlotsToWriteBack, writeBackSessions } from './sessions/stored-sessions.js';
import { SlotJournal } from './state/slot-journal.js';
import { SlotTable } from '../../slots/slot-table.js';
import { EventHistory } from '../history/event-history.js';
import { HistoryRing } from '../history/history-ring.js';
import type { KeyJournal } from '../history/journal/key-journal.js';
import type { StoredHistory } from '../history/stored/stored-history.js';
import type { SlotFinder } from './commands/write-slot.js';
import { RankCache, type RankMemory } from '../values/ranks/rank-cache.js';

type MachineClock = Pick<Clock, 'monotonicMs' | 'atEndOfTick'>;

/** The default clock, which never yields. It suits a machine that does not share the event loop. */
const stoppedClock: MachineClock = {
  monotonicMs: () => 0,
  atEndOfTick: (run) => {
    run();
  },
};

/** The default `nextTick`, for callers that need not yield to other work. */
const resolveImmediately = (): Promise<void> => Promise.resolve();

const unlimitedBudget: ResultBudget = () => true;

const noPins: readonly Slot[] = [];
const bootstrapKeyName = 'founding';

/** Learns what a batch has done to the shard's leases, once the batch is in the engine. */
export interface LeaseListener {
  onLeaseChange(change: LeaseChange): void;
  /** Called with the slots whose ownership or epoch has changed. */
  onSlotsMoved(slots: readonly Slot[]): void;
  onFlush(): void;
}

export class ShardMachine implements StateMachine<CommandResult> {
  /** The engine key range that holds this replica's state. */
  readonly range: KeyRange;
  /** The prefix of all engine keys of this replica. */
  readonly prefix: Uint8Array;
  readonly engine: Engine;
  /** The node's run queue, in which single-slot Redis commands wait for time on the event loop. */
  readonly runQueue: RunQueue;
  /** The recent changes of keys, for watchers. */
  readonly history: EventHistory;
  /** Lists the changed records for restore points. The node sets it before it calls `load`. */
  keyJournal: KeyJournal | undefined;
  readonly dueTimes = new NextExpiryTimes();
  /** The counts of the keys with a TTL. Loading the state replaces this object. */
  expiringKeys = new ExpiringKeys();
  readonly prefixBitmaps = new PrefixBitmaps();
  readonly sessionChecksums = new SessionChecksums();
  readonly receiptBuffer: ReceiptBuffer;
  readonly keyIndex: KeyIndex;
  readonly ranks: RankCache;
  readonly leaseCheckpoints: StoredCheckpoints;
  /** The term of the last command that readers see, or 0 if none was applied since the start. */
  appliedTerm = 0;
  /** The slots that prepared rounds have locked, as readers see them. */
  readonly locks: Locks;
  /** The committed rounds that some participant may not have finished, by `formatRoundId`. */
  readonly decisions: ReadonlyMap<string, DecisionRecord>;
  /** Increases whenever the ownership or the pins of a slot may have changed. */
  layoutVersion = 0;
  /** The revisions of recently removed keys, which WATCH needs to detect changes. */
  removals = new RecentRemovals();
  /**
   * Gives the request fast path access to the slot states without copying them. A write updates the
   * counters of a state in place; any other change replaces the state object.
   */
  readonly live: SlotStates & SlotFinder = {
    slotState: (slot) => this.slots.get(slot) ?? getInitialState(this.initialSlots, slot),
    listPins: (home) => this.listPins(home),
    findSlot: (key) => this.findSlot(key),
  };
  onProposalsAbandoned: (() => void) | undefined;
  /** Called when this replica gains or loses leadership. */
  onLeading: (leadership: Leadership) => void = () => undefined;
  /**
   * Called for each slot whose ownership or epoch changed, and for all stored slots after `load`.
   */
  onOwnership: (slot: Slot, state: SlotState) => void = () => undefined;
  /** Called once per batch that changed ownership, after the `onOwnership` calls. */
  onSlotsMoved: () => void = () => undefined;
  /** Called after a batch that has closed or reopened the shard. */
  onClosure: () => void = () => undefined;
  /** Called after a batch that deleted the streams at these keys, or with 'any' after a flush. */
  onStreamsDropped: (keys: readonly Uint8Array[] | 'any') => void = () => undefined;
  /** Called when a migration, a snapshot or a backup finds that these slots do not match their checksums. */
  onMismatch: (slots: readonly Slot[]) => void = () => undefined;
  /** Called before this leader hands its leadership over. */
  beforeTransfer: () => void = () => undefined;
  /** Called right after a `verify` command. The state stays unchanged until the promise resolves. */
  onVerifyCommand: (index: LogIndex) => Promise<void> = resolveImmediately;
  leaseListener: LeaseListener | undefined;
  /** Called with the log time after each batch and during `load`. */
  onLogTime: (logTimeMs: number) => void = () => undefined;
  /** Bytes of old values cached during apply. Must fit a session record, which has up to 4 MiB. */
  protected readonly oldBytesMax: number = 8 * 1024 * 1024;
  private readonly clock: MachineClock;
  private readonly summaryKey: Uint8Array;
  private readonly rounds: StoredRounds;
  private readonly roundListeners = new Set<(event: RoundEvent) => void>();
  readonly sessionBuffer: SessionBuffer;
  private slotJournal: SlotJournal;
  private summary: ShardSummary = emptySummary;
  /** The slots assigned at bootstrap. An entry in `slots` overrides this initial state. */
  protected initialSlots: readonly SlotSpan[] | undefined;
  private readonly slots = new SlotTable<SlotState>();
  /** The slots that are neither owned nor absent, because they are moving to or from this shard. */
  private readonly migratingSlots = new Set<Slot>();
  /** The pins (separate slots for hot keys) that are or were on this shard, by hash slot. */
  private readonly pinsByHashSlot = new Map<Slot, readonly Slot[]>();
  /** The state of the batch that has been applied but is not yet in the engine. */
  private unwrittenState: WorkingState | undefined;
  /** The log index of the last command that was passed to `apply`. */
  private lastCommandIndex: LogIndex = 0;
  /** The number of times the state was loaded: once at startup and once per installed snapshot. */
  loadCount = 0;
  hasUnfinishedBatch = false;
  openSnapshotStream: (() => Promise<SnapshotStream>) | undefined;
  /** True while the engine may hold only a part of a flush. */
  isFlushing = false;
  /** The stored size of all slots' records, excluding indexes. */
  bytes = 0;

  /** `clock` is used only to yield during long work; no result depends on it. */
  constructor(
    engine: Engine,
    prefix: Uint8Array,
    clock = stoppedClock,
    ring = new HistoryRing(0),
    stored?: StoredHistory,
    rankMemory?: RankMemory,
  ) {
    this.ranks = new RankCache(rankMemory);
    this.history = new EventHistory(ring, stored);
    this.clock = clock;
    this.runQueue = RunQueue.of(clock);
    this.engine = engine;
    this.prefix = prefix;
    this.range = stateMachineRange(prefix);
    this.slotJournal = new SlotJournal(prefix);
    this.keyIndex = new KeyIndex(prefix);
    this.summaryKey = stateMachineKey(prefix, 'summary');
    this.sessionBuffer = new SessionBuffer(prefix);
    this.receiptBuffer = new ReceiptBuffer(prefix);
    this.leaseCheckpoints = new StoredCheckpoints(prefix);
    this.rounds = new StoredRounds(prefix);
    this.locks = this.rounds.locks;
    this.decisions = this.rounds.decisions;
  }

  /** Adds a listener. Every replica calls it once the event's whole batch is visible to readers. */
  onRoundEvent(listener: (event: RoundEvent) => void): Cancel {
    this.roundListeners.add(listener);
    return () => {
      this.roundListeners.delete(listener);
    };
  }

  private reportRoundEvent(event: RoundEvent): void {
    for (const listener of this.roundListeners) listener(event);
  }

  get logTimeMs(): number {
    return this.summary.logTimeMs;
  }

  /** True while the shard refuses the writes of clients; see apply-closure.ts. */
  get isClosed(): boolean {
    return this.summary.closure.isClosed;
  }

  /** The latest closure or reopening that the shard has applied. */
  get closure(): ShardClosure {
    return this.summary.closure;
  }

  /** The change number to which the latest forced recovery has raised the slots, or 0; see apply-floor.ts. */
  get revisionFloor(): number {
    return this.summary.revisionFloor;
  }

  get hasSlotJournal(): boolean {
    return this.summary.hasSlotJournal;
  }

  /** The number of stored keys. */
  get keys(): number {
    return this.summary.keys;
  }

  /** Returns a copy of the slot's state as readers see it. Later writes do not change the copy. */
  slotState(slot: Slot): SlotState {
    return copySlotState(this.live.slotState(slot));
  }

  listPins(home: Slot): readonly Slot[] {
    return this.pinsByHashSlot.get(home) ?? noPins;
  }

  /** Returns the key's slot: its pin if it was split off into one, or else its hash slot. */
  findSlot(key: Uint8Array): Slot {
    return findSlotOfKey(this.live, key);
  }

  /** Returns the key range around `from` that is stored in one slot; see slot-lookup.ts. */
  findSegment(home: Slot, from: Uint8Array): HashSlotSegment {
    return findSegment(this.live, home, from);
  }

  /**
   * Returns the slot's latest change number. This includes the batch being written, because readers
   * may see its data in the engine before `onWritten` runs.
   */
  getNewestChangeNumber(slot: Slot): number {
    return (this.unwrittenState?.changed.get(slot) ?? this.live.slotState(slot)).change;
  }

  /** Returns true while the engine may hold changes of the slot that `onWritten` has not published. */
  isBeingWritten(slot: Slot): boolean {
    return this.unwrittenState?.changed.has(slot) === true;
  }

  /** Whether the shard has applied its bootstrap command. */
  get isInitialized(): boolean {
    return this.initialSlots !== undefined;
  }

  /** The number of hash slots that this shard serves. */
  get ownedSlots(): number {
    let owned = 0;
    for (const { first, last } of this.initialSlots ?? []) owned += last - first + 1;
    for (const [slot, state] of this.slots)
      if (slot < slotCount)
        owned +=
          Number(isServing(state)) - Number(isServing(getInitialState(this.initialSlots, slot)));
    return owned;
  }

  /**
   * The number of initial hash slots that have no stored state, because they were never modified.
   */
  get untouchedSlots(): number {
    let untouched = 0;
    for (const { first, last } of this.initialSlots ?? []) untouched += last - first + 1;
    for (const [slot] of this.slots)
      if (slot < slotCount && isServing(getInitialState(this.initialSlots, slot))) untouched--;
    return untouched;
  }

  /** Lists the slots that have a stored state, in ascending order. The states are not copied. */
  storedSlots(): Iterable<readonly [Slot, SlotState]> {
    return this.slots;
  }

  /** Lists the served slots that have a stored state. The states are not copied, as in `live`. */
  *servedSlots(): Generator<readonly [Slot, SlotState]> {
    for (const each of this.slots) if (isServing(each[1])) yield each;
  }

  /** Returns a copy of every stored slot state. */
  knownSlots(): ReadonlyMap<Slot, SlotState> {
    return new Map(Array.from(this.slots, ([slot, state]) => [slot, copySlotState(state)]));
  }

  /** The slots that are currently migrating, with this shard as source or target. */
  get slotsInMigration(): ReadonlySet<Slot> {
    return this.migratingSlots;
  }

  async load(): Promise<void> {
    this.loadCount++;
    this.layoutVersion++;
    this.prefixBitmaps.clear();
    this.ranks.clear();
    this.sessionChecksums.clear();
    this.slots.clear();
    this.bytes = 0;
    this.migratingSlots.clear();
    this.pinsByHashSlot.clear();
    this.dueTimes.clear();
    this.expiringKeys = new ExpiringKeys();
    const [summary, initialSlots] = await this.engine.getMany([
      this.summaryKey,
      stateMachineKey(this.prefix, bootstrapKeyName),
    ]);
    this.initialSlots = initialSlots === undefined ? undefined : decodeInitialSlots(initialSlots);
    this.summary = summary === undefined ? emptySummary : decodeSummary(summary);
    this.onLogTime(this.logTimeMs);
    this.slotJournal = new SlotJournal(this.prefix);
    const { index } = await readAppliedMarker(this.engine, this.prefix);
    const pause = timeSlice(this.clock);
    await this.keyIndex.load(this.engine);
    await this.history.stored?.load(index);
    await this.keyJournal?.load(index);
    await this.rounds.load(this.engine, pause);
    await this.sessionBuffer.load(this.engine, pause);
    await this.receiptBuffer.load(this.engine, pause);
    await this.leaseCheckpoints.load(this.engine, pause);
    await pause();
    const states = await this.slotJournal.load(this.engine, pause);
    this.removals = new RecentRemovals(states);
    for (const [slot, state] of states) {
      this.storeState(slot, state);
      this.bytes += state.bytes;
      if (state.expiring && state.keys > 0) this.expiringKeys.uncountedSlots.add(slot);
    }
    await clearOrphanedData(this, states, pause);
    for (const [slot, { expiring, instance }] of this.slots) {
      if (!expiring) continue;
      const [first] = await readEarliestExpiries(
        this.engine,
        this.prefix,
        { slot, instance },
        { countMax: 1 },
      ).catch((error: unknown) => {
        if (!isStateDamaged(error)) throw error;
        // One bad block must not cost the whole shard. The first sweep reads the slot again.
        return [{ dueMs: 0 }];
      });
      if (first !== undefined) this.dueTimes.lowerTo(slot, first.dueMs);
      await pause();
    }
    for (const [slot, state] of states) this.onOwnership(slot, state);
    // Without a summary, no command has been applied yet, so no event is missing.
    this.history.reset(summary === undefined ? 0 : index, index);
    this.reportRoundEvent({ kind: 'loaded' });
  }

  dropDerivedData(batch: EngineBatch, isDamaged = false): readonly KeyRange[] {
    this.keyIndex.restart(batch, 'absent');
    const { stored } = this.history;
    const ranges = [this.keyIndex.range];
    if (isDamaged && stored !== undefined) ranges.push(stored.discard());
    if (isDamaged && this.keyJournal !== undefined) ranges.push(this.keyJournal.discard());
    return ranges;
  }

  async apply(
    entries: readonly Entry[],
    batch: EngineBatch,
    nextTick = resolveImmediately,
    getResultBudget: (command: Entry) => ResultBudget = () => unlimitedBudget,
    awaitTask: AwaitTask = (task) => task,
  ): Promise<Applied<CommandResult>> {
    const decoded = entries.map((entry) => ({ entry, command: decodeCommand(entry.data) }));
    const commands = decoded.map(({ command }) => command);
    if (entries.some(({ data }) => isPieceCommand(data))) await this.beginPiece(commands, nextTick);
    const { engine, prefix, oldBytesMax: keptBytesMax } = this;
    const needed = new PrefetchPlanner(this.live, this.locks, commands);
    const overlay = new Overlay({ engine, prefix, nextTick, keptBytesMax, plan: needed });
    let isLoaded = await prefetchBatch({ overlay, prefetch: needed }, commands, nextTick);
    this.hasUnfinishedBatch = true;
    const state = this.createWorkingState(overlay, batch);
    const run = new CommandApplier(state);
    const results: CommandResult[] = [];
    const budgets = entries.map(getResultBudget);
    for (const [n, { entry, command }] of decoded.entries()) {
      const room = budgets[n] ?? unlimitedBudget;
      state.entryTerm = entry.term;
      state.entryIndex = entry.index;
      const timeBeforeMs = state.logTimeMs;
      const copiedSlots = listSlotsToWriteBack(command);
      for (const slot of copiedSlots) await writeBackSessions(state, overlay, slot);
      if (copiedSlots.length > 0) await writeBackReceipts(state, overlay, copiedSlots, nextTick);
      // Loading on demand may evict records, so all later commands must do the same.
      isLoaded &&= canPrefetch(command);
      if (isLoaded) {
        const result = applyPrefetchedCommand(run, command, { reserveResult: room, nextTick });
        results.push(result instanceof Promise ? await result : result);
      } else
        results.push(
          await applyInParts({ applier: run, overlay, prefetch: needed }, command, room),
        );
      if (command.kind === 'flush' && !state.closure.isClosed) {
        if (commands.length > 1) throw new Error('a flush shares its batch with other commands');
        results[n] = await this.flush(state, command, nextTick);
      }
      if (command.kind === 'recount')
        await applyRecount({ engine, state, pause: nextTick }, command.slot);
      if (command.kind === 'step' && command.step.kind === 'packedChunk') {
        await awaitTask(importPackedChunk(engine, state, command.step));
        // Records that were prefetched as absent may exist now, so later commands load anew.
        overlay.evictAllClean();
        isLoaded = false;
      }
      this.slotJournal.add(state.finishCommand(), state, batch);
      if (state.events?.hasRemovedStrings === true) await state.events.addFinalValues(state);
      state.events?.endEntry(entry);
      state.keyJournalBatch?.endEntry(entry, timeBeforeMs, state.logTimeMs);
      this.lastCommandIndex = entry.index;
    }
    overlay.writeTo(batch);
    this.writeMachineRecords(state, commands.length > 0);
    this.unwrittenState = state;
    return { results, clears: state.listRangesToClear() };
  }

  private createWorkingState(overlay: Overlay, batch: EngineBatch): WorkingState {
    const { prefix, summary, initialSlots } = this;
    return new WorkingState({
      prefix,
      overlay,
      batch,
      summary,
      initialSlots,
      getStateBefore: (slot) => this.slots.get(slot),
      getPinsBefore: (home) => this.listPins(home),
      removals: this.removals,
      ranks: this.ranks,
      events: this.history.beginBatch(),
      keyJournalBatch: this.keyJournal?.beginBatch(),
      rounds: this.rounds,
      keyIndex: this.keyIndex,
      sessionBuffer: this.sessionBuffer,
      receiptBuffer: this.receiptBuffer,
      sessionChecksums: this.sessionChecksums,
      leaseCheckpoints: this.leaseCheckpoints,
    });
  }

  canRead(data: Uint8Array): boolean {
    const commands = [decodeCommand(data)];
    const snapshot = this.engine.openSnapshot(this.range);
    try {
      for (const id of new PrefetchPlanner(this.live, this.locks, commands).listRecords(commands))
        snapshot.get(slotKey(this.prefix, id, id.kind, id.key));
      return true;
    } catch (error) {
      if (!isStateDamaged(error)) throw error;
      return false;
    } finally {
      snapshot.close();
    }
  }

  /** Loads the piece that a command applies. It yields first, since a follower may have many to apply. */
  private async beginPiece(
    [command, other]: readonly Command[],
    nextTick: () => Promise<void>,
  ): Promise<void> {
    if (other !== undefined) throw new Error('a piece shares its batch with other commands');
    await nextTick();
    if (command?.kind === 'finishPiece')
      command.piece = await this.rounds.readNextPiece(this.engine, command.finish.round);
  }

  /** Adds the records that belong to no slot to the batch. */
  private writeMachineRecords(state: WorkingState, hasCommands: boolean): void {
    const { batch, initialSlots } = state;
    this.slotJournal.writeTo(batch);
    this.sessionBuffer.writeTo(batch);
    if (hasCommands) batch.put(this.summaryKey, encodeSummary(state));
    if (initialSlots !== undefined && initialSlots !== this.initialSlots)
      batch.put(stateMachineKey(this.prefix, bootstrapKeyName), encodeInitialSlots(initialSlots));
  }

  private async flush(
    state: WorkingState,
    { slots, scope }: { readonly slots: readonly SlotSpan[]; readonly scope: number },
    nextTick: () => Promise<void>,
  ): Promise<CommandResult> {
    const { engine, removals, dueTimes, clock } = this;
    this.isFlushing = true;
    // A read in progress may find its key deleted, so its session token must cover the flush.
    this.unwrittenState = state;
    let sliceStartMs = clock.monotonicMs();
    const pause = async (): Promise<void> => {
      if (clock.monotonicMs() - sliceStartMs < timeSliceMs) return;
      await nextTick();
      sliceStartMs = clock.monotonicMs();
    };
    const storedSlots = Array.from(this.slots, ([slot]) => slot);
    const context = { engine, state, storedSlots, removals, dueTimes, pause };
    const emptiedSlots = await applyFlush(context, slots, scope);
    return { logTimeMs: state.logTimeMs, results: [], emptiedSlots };
  }

  finishBatch(batch: EngineBatch, appliedIndex: LogIndex): void {
    const events = this.unwrittenState?.events;
    if (events !== undefined) this.history.stored?.record(events, batch, appliedIndex);
    this.keyJournal?.record(this.unwrittenState?.keyJournalBatch, batch, appliedIndex);
  }

  /** Called once the batch is in the engine. Publishes its state together with its data. */
  onWritten(appliedIndex = this.lastCommandIndex): void {
    this.hasUnfinishedBatch = false;
    if (this.unwrittenState === undefined) return;
    const { logTimeMs, initialSlots, changed, dueTimes } = this.unwrittenState;
    const dropped = this.isFlushing ? 'any' : this.unwrittenState.droppedStreams;
    const { events, leaseChanges, entryTerm, mismatchedSlots } = this.unwrittenState;
    const summary = copySummary(this.unwrittenState);
    const roundEvents = this.rounds.publish();
    for (const slot of this.unwrittenState.repairedSlots) this.ranks.dropSlot(slot);
    this.prefixBitmaps.onInserted(this.unwrittenState.insertedKeys);
    this.expiringKeys.apply(this.unwrittenState.tallyChanges);
    this.unwrittenState = undefined;
    this.isFlushing = false;
    const wasClosed = this.isClosed;
    this.summary = summary;
    this.onLogTime(logTimeMs);
    if (this.initialSlots !== initialSlots) this.layoutVersion++;
    this.initialSlots = initialSlots;
    const moved: Slot[] = [];
    for (const [slot, state] of changed) {
      if (dropped === 'any') this.ranks.dropSlot(slot);
      const known = this.slots.get(slot);
      this.bytes += state.bytes - (known?.bytes ?? 0);
      if (known !== undefined && tryUpdateCounters(known, state)) continue;
      const { ownership, epoch } = this.slotState(slot);
      this.storeState(slot, state);
      if (state.ownership === ownership && state.epoch === epoch) continue;
      this.onOwnership(slot, state);
      moved.push(slot);
    }
    for (const change of leaseChanges) this.leaseListener?.onLeaseChange(change);
    // The term follows the lease changes, so that a new leader can tell which of them it has inherited.
    if (entryTerm > 0) this.appliedTerm = entryTerm;
    if (dropped === 'any') this.leaseListener?.onFlush();
    if (moved.length > 0) {
      this.onSlotsMoved();
      this.leaseListener?.onSlotsMoved(moved);
    }
    if (summary.closure.isClosed !== wasClosed) this.onClosure();
    if (dropped.length > 0) this.onStreamsDropped(dropped);
    if (mismatchedSlots.length > 0) this.onMismatch(mismatchedSlots);
    this.dueTimes.mergeFrom(dueTimes);
    this.history.publish(events, appliedIndex);
    for (const event of roundEvents) this.reportRoundEvent(event);
  }

  private storeState(slot: Slot, state: SlotState): void {
    const before = this.live.slotState(slot);
    const { ownership, epoch, pins } = state;
    if (ownership !== before.ownership || epoch !== before.epoch || pins !== before.pins) {
      this.layoutVersion++;
      this.prefixBitmaps.onSlotReplaced(slot);
      this.ranks.dropSlot(slot);
    }
    this.slots.set(slot, state);
    const settled = ownership === SlotOwnership.owned || ownership === SlotOwnership.absent;
    if (settled) this.migratingSlots.delete(slot);
    else this.migratingSlots.add(slot);
    const own = isPin(slot) ? state.pins[0] : undefined;
    const home = own && slotOf(own.key);
    if (home !== undefined && !this.listPins(home).includes(slot))
      this.pinsByHashSlot.set(home, [...this.listPins(home), slot]);
  }

  /** Lists the totals of the slots that have a stored state. Any other slot has never been written. */
  listSlotTotals(): readonly SlotTotals[] {
    return Array.from(this.storedSlots(), ([slot, { instance, keys, checksum }]) => ({
      slot,
      instance,
      keys,
      checksum,
    }));
  }

  isHashRequest(command: Uint8Array): boolean {
    return isHashCommand(command) || isVerifyCommand(command);
  }

  handleHashRequest({ index, data }: Entry): Promise<void> | undefined {
    return isVerifyCommand(data) ? this.onVerifyCommand(index) : undefined;
  }

  needsOwnBatch(command: Uint8Array): boolean {
    return isFlushCommand(command) || isPieceCommand(command) || isRecountCommand(command);
  }

  onLeadership(leadership: Leadership): void {
    this.onLeading(leadership);
  }

  /** Returns the engine key of a value. Pass the slot's state, if known, to save a lookup. */
  valueKey(
    slot: Slot,
    key: Uint8Array,
    { instance }: Pick<SlotState, 'instance'> = this.slotState(slot),
  ): Uint8Array {
    return slotKey(this.prefix, { slot, instance }, KeyKind.value, key);
  }
}
