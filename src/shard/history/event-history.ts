/**
 * The recent events of one replica, by log index. A reader has only a position, the last index that
 * it has seen, so a slow reader costs nothing.
 *
 * Invariant: the history has every event after `floor` and up to `lastIndex`, and a read from
 * an earlier position reports a gap. For example, if the events of entry 7 were overwritten and the
 * next ones are those of entry 20, positions from 7 on can still be read.
 */
import type { LogIndex, Term } from '../../../raft/index.js';
import { copyBytes } from '../../runtime/bytes.js';
import type { Slot } from '../../slots/slot.js';
import { EventBatch } from './event-batch.js';
import type { HistoryRing, RingUser } from './history-ring.js';
import { RecentStrings } from './recent-strings.js';
import { copyWantedEvents, decodeEvents, type EntryEvents, type KeyFilter } from './shard-event.js';
import type { StoredHistory } from './stored/stored-history.js';

export type HistoryPage =
  | {
      readonly kind: 'events';
      /** Whole entries in log order. Their bytes are copies, which the reader may keep. */
      readonly entries: readonly EntryEvents[];
      /**
       * The position from which to read next. It is below `lastIndex` if the page is full, and is
       * the requested position if this replica has not got further.
       */
      readonly through: LogIndex;
    }
  /** This replica lacks events after the position, or was closed. Another one may have them. */
  | { readonly kind: 'gap' };

const anyKey: KeyFilter = () => true;

type Observer = (entries: readonly (EntryEvents & { readonly term: Term })[]) => void;

/** What a read counts for examining an event. Skipping costs the same, however large the value. */
const examinedEventBytes = 16;

export class EventHistory implements RingUser {
  /** The index up to which events are published. It is never below the group's applied index. */
  lastIndex: LogIndex = 0;
  /** True once the replica was removed or the node stops. Every read then reports a gap. */
  isClosed = false;
  /**
   * Holds the replica's older events on disk. The other members of this class concern only the ring
   * buffer in memory.
   */
  readonly stored: StoredHistory | undefined;
  readonly recentStrings = new RecentStrings();
  private readonly ring: HistoryRing;
  /** The highest index whose events may be missing, not counting those still in `indexes`. */
  private droppedIndex: LogIndex = 0;
  /** For each entry with events: its log index, and its offset and length in the ring. */
  private readonly indexes: LogIndex[] = [];
  private readonly offsets: number[] = [];
  private readonly lengths: number[] = [];
  /** The indexes of `activate` marks by slot and epoch, in log order. */
  private readonly activations = new Map<string, LogIndex>();
  private readonly listeners = new Set<() => void>();
  private readonly observers = new Set<Observer>();

  constructor(ring: HistoryRing, stored?: StoredHistory) {
    this.stored = stored;
    this.ring = ring;
  }

  /** False with `--watch-history-mib 0`. Every entry then leaves a gap. */
  get isEnabled(): boolean {
    return this.ring.capacity > 0;
  }

  /** The lowest position that can be read. */
  get floor(): LogIndex {
    return this.indexes[this.countOverwritten() - 1] ?? this.droppedIndex;
  }

  /**
   * Reads the events after a position: all marks, and the changes of keys that match, with the
   * values that are needed. It stops after the entry that uses up `bytesMax`. Skipped events count a
   * little, so a page may have no entries.
   */
  read(
    after: LogIndex,
    bytesMax: number,
    matches: KeyFilter = anyKey,
    needsValue: KeyFilter = anyKey,
  ): HistoryPage {
    if (this.isClosed || after < this.floor) return { kind: 'gap' };
    const entries: EntryEvents[] = [];
    let examined = 0;
    for (let at = countUpTo(this.indexes, after); at < this.indexes.length; at++) {
      const index = this.indexes[at] ?? 0;
      if (examined > 0 && examined >= bytesMax)
        return { kind: 'events', entries, through: index - 1 };
      const bytes = this.ring.view(this.offsets[at] ?? 0, this.lengths[at] ?? 0);
      const events = decodeEvents(bytes);
      const wanted = copyWantedEvents(events, matches, needsValue);
      if (wanted !== undefined) entries.push({ index, events: decodeEvents(wanted) });
      examined += events.length * examinedEventBytes + (wanted?.length ?? 0);
    }
    return { kind: 'events', entries, through: Math.max(after, this.lastIndex) };
  }

  /**
   * Returns the index at which this shard began to serve a slot in an epoch. Returns undefined if
   * this replica has not got that far, or may lack events after that index.
   */
  findActivation(slot: Slot, epoch: number): LogIndex | undefined {
    const index = this.activations.get(`${slot}@${epoch}`);
    return index === undefined || index < this.floor ? undefined : index;
  }

  /**
   * Calls `listener` after each apply batch, after a snapshot install and on closing. It runs
   * within the apply loop, so it must be brief and must not throw. Returns a function that ends this.
   */
  listen(listener: () => void): () => void {
    this.listeners.add(listener);
    return () => this.listeners.delete(listener);
  }

  /**
   * Like `listen`, but passes the events of each batch that has any, even if the ring is off or too
   * small for them. It may miss the batch that is being applied when it is called.
   */
  observe(observer: Observer): () => void {
    this.observers.add(observer);
    return () => this.observers.delete(observer);
  }

  // ---- Called by the state machine

  /** Returns the collector for an apply batch, or undefined without a ring and observers. */
  beginBatch(): EventBatch | undefined {
    const isNeeded = this.isEnabled || this.observers.size > 0;
    const entryBytesMax = Math.min(this.ring.entryBytesMax, this.stored?.entryBytesMax ?? Infinity);
    return isNeeded ? new EventBatch(this.ring.borrowWriter(), entryBytesMax) : undefined;
  }

  /** Publishes the events of a batch that ends at `lastIndex`, once it is in the engine. */
  publish(batch: EventBatch | undefined, lastIndex: LogIndex): void {
    this.lastIndex = lastIndex;
    if (batch === undefined) this.dropThrough(lastIndex);
    else {
      for (const change of batch.stringChanges) this.recentStrings.setStatus(change);
      const bytes = batch.writer.view();
      for (const { index, from, to, activations } of batch.entries) {
        this.append(index, bytes, from, to);
        for (const { slot, epoch } of activations) this.activations.set(`${slot}@${epoch}`, index);
      }
      if (this.observers.size > 0 && bytes.length > 0) this.notifyObservers(batch);
      this.ring.returnWriter(batch.writer);
    }
    this.wakeListeners();
  }

  /** Starts anew at the state that was loaded after a restart or from a snapshot. */
  reset(floor: LogIndex, lastIndex: LogIndex): void {
    this.dropThrough(floor);
    this.lastIndex = lastIndex;
    this.wakeListeners();
  }

  close(): void {
    this.isClosed = true;
    this.stored?.close();
    this.dropThrough(this.lastIndex);
    this.wakeListeners();
  }

  dropOverwritten(): boolean {
    this.droppedIndex = this.floor;
    this.dropOldest(this.countOverwritten());
    return this.indexes.length > 0;
  }

  private append(index: LogIndex, bytes: Buffer, from: number, to: number): void {
    const offset = this.ring.append(this, bytes, from, to);
    if (offset === undefined) {
      this.dropThrough(index);
      return;
    }
    this.indexes.push(index);
    this.offsets.push(offset);
    this.lengths.push(to - from);
  }

  private countOverwritten(): number {
    return countUpTo(this.offsets, this.ring.start - 1);
  }

  /** Drops all events, and records that those up to `index` are missing. */
  private dropThrough(index: LogIndex): void {
    this.droppedIndex = index;
    this.dropOldest(this.indexes.length);
  }

  private dropOldest(count: number): void {
    for (const column of [this.indexes, this.offsets, this.lengths]) column.splice(0, count);
    for (const [name, index] of this.activations) {
      if (index >= this.droppedIndex) break;
      this.activations.delete(name);
    }
  }

  private notifyObservers(batch: EventBatch): void {
    // The writer will be reused, and observers may keep the keys.
    const bytes = copyBytes(batch.writer.view());
    const entries = batch.entries.map(({ index, term, from, to }) => ({
      index,
      term,
      events: decodeEvents(bytes.subarray(from, to)),
    }));
    for (const observer of this.observers) observer(entries);
  }

  private wakeListeners(): void {
    for (const listener of this.listeners) listener();
  }
}

/** Counts the elements of an ascending array that are at most `limit`, by binary search. */
function countUpTo(ascending: readonly number[], limit: number): number {
  let [low, high] = [0, ascending.length];
  while (low < high) {
    const middle = (low + high) >>> 1;
    if ((ascending[middle] ?? Infinity) <= limit) low = middle + 1;
    else high = middle;
  }
  return low;
}
