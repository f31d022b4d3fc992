/**
 * A view reads the keys of an interval from one replica, in key order and as they were at one log
 * index. Keys are stored slot by slot, so the view follows the key index, or else merges the slots.
 *
 * Invariant: a view's position, slot states and engine snapshot are taken together between two apply
 * batches, after waiting for a read index and for the locks held at that point. For example, it
 * holds every write that was acknowledged before it was opened, and no part of a later entry.
 */
import { EngineClosed, isStateDamaged } from '../../../../storage/index.js';
import { noBytes } from '../../../runtime/bytes.js';
import type { Group } from '../../../group/group.js';
import type { Clock } from '../../../runtime/clock.js';
import { asError } from '../../../runtime/errors.js';
import { timeSlice, type Pause } from '../../../runtime/time-slice.js';
import { findIntervalSlot, type KeyInterval } from '../../../slots/key-interval.js';
import type { Slot } from '../../../slots/slot.js';
import type { KeyValue } from '../../apply/command.js';
import type { ShardMachine } from '../../apply/shard-machine.js';
import { decodeVisibleValue, type ReadGate } from '../read-gate.js';
import { closedError, readError } from '../../base/shard-errors.js';
import { pageMsMax } from '../shard-scans.js';
import { openIndexCursor } from './index-cursor.js';
import { noRecords, type RecordSource, type ViewRecord } from './record-source.js';
import { SlotMerge } from './slot-merge.js';
import {
  describeOwnership,
  surveySlots,
  type SlotSurvey,
  type ViewPosition,
} from './view-position.js';
import { joinKeyValue, joinWithMetadata } from '../joined-reads.js';
import { MovingChunks } from './moving-chunks.js';
import { listInserts, type Inserts } from './recent-inserts.js';
import { openStringCursor } from './string-cursor.js';

/** The bytes that a key counts toward a page besides itself and its value. */
const keyOverheadBytes = 32;
/** A page ends after leaving out this many keys, so that a call with a short deadline learns of its progress. */
export const passedKeysMax = 2048;
/** A page consults its time slice after its first record and then at this interval, because that costs a promise. */
const pauseIntervalMs = 0.25;

export interface ViewQuery {
  readonly range: KeyInterval;
  readonly reverse?: boolean;
  readonly keysOnly?: boolean;
  /** True to include the keys that hold collections. */
  readonly collections?: boolean;
  /**
   * Asks only for the expanded string with this collection id, which the range's first key holds or
   * recently held. Its value is its metadata followed by its content, or is empty if chunks are missing.
   */
  readonly stringId?: Uint8Array;
  /** The maximum number of keys. With 0 the view has only its position, and holds nothing. */
  readonly limit?: number;
  /** Asks for the keys of the range that were created after this log index, up to the view's position. */
  readonly insertsAfter?: number;
  /** Asks a range to report `passedKey`. The view of a single shard always reports it. */
  readonly acceptsContinuation?: boolean;
}

export interface ViewPage {
  /** May be empty before the end, because a page also ends after a time. */
  readonly kvs: readonly KeyValue[];
  readonly done: boolean;
  /**
   * An empty page before the end may name the last key that it has left out, such as a collection or
   * an expired key. The view has no further key up to that one, so a reader can continue after it.
   */
  readonly passedKey?: Uint8Array | undefined;
}

/** A view of one shard, on this node or another. */
export interface ShardView {
  readonly position: ViewPosition;
  /**
   * The keys that `insertsAfter` asked for. This is undefined if the node keeps
   * no watch history.
   */
  readonly inserts?: Inserts | undefined;
  /** Reads about `bytesMax`, one call at a time. Rejects with KvError, which ends the view. */
  read(bytesMax: number): Promise<ViewPage>;
  /** Releases the view, which also happens with its last page. */
  close(): void;
}

/**
 * Returns true for a placeholder, which has the key of an expanded string but not its value. It ends
 * its page, and the next page starts with the whole string. A range that merges many shards can thus
 * order the key without loading the value, and holds only one such string at a time.
 */
export function isAnnouncement({ type }: KeyValue): boolean {
  return type === 'string';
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
    const { history } = this.options.machine;
    const { range, insertsAfter: after } = query;
    const view = await this.captureWhenReadable(query);
    const through = view.position.index;
    if (after !== undefined && history.isEnabled)
      view.inserts = await listInserts(history, range, { after, through }, this.pause);
    return view;
  }

  private async captureWhenReadable(query: ViewQuery): Promise<LocalView> {
    const { group, machine, gate } = this.options;
    await gate.waitForReadIndex();
    if (machine.isClosed) throw closedError();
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

  private capture(query: ViewQuery): LocalView {
    const { group, machine } = this.options;
    const { range } = query;
    const only = findIntervalSlot(range);
    const survey = only === undefined ? this.surveyAllSlots() : surveySlots(machine.live, only);
    const position = {
      shard: group.id,
      generation: group.generation,
      index: group.appliedIndex,
      hasLocks: machine.locks.size > 0,
      ...describeOwnership(machine.live, survey, range),
    };
    const records = this.openRecords(query, position, survey);
    const needsValues = query.limit !== 0 && query.keysOnly !== true;
    const movingChunks = new MovingChunks(machine, needsValues ? survey.ownedPins : []);
    const { options, pause } = this;
    return new LocalView({ ...options, pause, query, position, records, movingChunks });
  }

  private openRecords(
    { range, limit = Infinity, reverse = false, stringId }: ViewQuery,
    { slots: spans }: ViewPosition,
    { instances }: SlotSurvey,
  ): RecordSource {
    const { machine, gate } = this.options;
    if (limit === 0) return noRecords;
    if (stringId !== undefined) return openStringCursor(machine, range.start, stringId, instances);
    // The values of one hash tag are stored in key order, so the index would only add a lookup for each.
    return machine.keyIndex.phase === 'complete' && findIntervalSlot(range) === undefined
      ? openIndexCursor({ machine, range, reverse, limit, spans, instances })
      : new SlotMerge({ machine, range, reverse, limit, spans, gate, pause: this.pause });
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
  readonly records: RecordSource;
  readonly movingChunks: MovingChunks;
}

class LocalView implements ShardView {
  readonly position: ViewPosition;
  inserts: Inserts | undefined;
  private readonly options: LocalViewOptions;
  private keysLeft: number;
  private readonly quarantineCount: number;
  /** The record of the expanded string that the previous page has announced. */
  private announced: ViewRecord | undefined;

  constructor(options: LocalViewOptions) {
    this.options = options;
    this.position = options.position;
    this.quarantineCount = options.group.quarantineCount;
    this.keysLeft = options.query.limit ?? Infinity;
  }

  async read(bytesMax: number): Promise<ViewPage> {
    if (this.options.group.quarantineCount !== this.quarantineCount) {
      this.close();
      throw readError('restoring');
    }
    try {
      const { kvs, passedKey } = await this.readKeys(bytesMax);
      const done = this.isDone;
      if (done) this.close();
      return { kvs, done, ...(!done && kvs.length === 0 && passedKey && { passedKey }) };
    } catch (error) {
      this.close();
      if (isStateDamaged(error)) throw error;
      if (!(error instanceof EngineClosed)) this.options.onFatal(asError(error));
      throw readError('closed');
    }
  }

  close(): void {
    this.options.records.close();
    this.options.movingChunks.close();
  }

  private get isDone(): boolean {
    return (
      this.keysLeft === 0 || (this.options.records.isExhausted && this.announced === undefined)
    );
  }

  private async readKeys(bytesMax: number): Promise<Omit<ViewPage, 'done'>> {
    const { machine, records, movingChunks, query, clock, pause } = this.options;
    const join = query.stringId === undefined ? joinKeyValue : joinWithMetadata;
    const untilMs = clock.monotonicMs() + pageMsMax;
    const kvs: KeyValue[] = [];
    let passedKey: Uint8Array | undefined;
    let pauseDueMs = -Infinity;
    for (let bytes = 0, passed = 0; bytes < bytesMax && passed < passedKeysMax && !this.isDone;) {
      const { announced } = this;
      this.announced = undefined;
      const next = announced ?? records.advance();
      const record = next instanceof Promise ? await next : next;
      const kv = record && decodeVisibleValue(record.key, record.stored, record.logTimeMs).kv;
      if (record && kv !== undefined && (query.collections === true || !kv.type)) {
        let returned = query.keysOnly === true ? { ...kv, value: noBytes } : kv;
        if (announced !== undefined)
          returned = await join(machine, kv, movingChunks.extendOrigin(kv.key, announced), pause);
        else if (kv.unjoined !== undefined && query.keysOnly !== true) {
          this.announced = record;
          return { kvs: [...kvs, { ...kv, type: 'string' }] };
        }
        kvs.push(returned);
        bytes += countPageBytes(returned);
        this.keysLeft--;
      } else if (record !== undefined) {
        passedKey = record.key;
        passed++;
      }
      if (clock.monotonicMs() < pauseDueMs) continue;
      await pause();
      const nowMs = clock.monotonicMs();
      if (nowMs >= untilMs) break;
      pauseDueMs = nowMs + pauseIntervalMs;
    }
    return { kvs, passedKey };
  }
}
