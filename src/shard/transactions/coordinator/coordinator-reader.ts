/**
 * Reserves and reads the slots of one round, on whichever shards they are.
 *
 * Invariant: a round sees each slot in one state. If a later read finds another change number, the
 * round is interrupted. Different slots may still be inconsistent until the round is validated.
 */
import type { GroupId } from '../../../../raft/index.js';
import { MiB } from '../../../bytes.js';
import { KvError } from '../../../errors.js';
import type { Clock } from '../../../observe/clock.js';
import { timeSlice, type Pause } from '../../../observe/time-slice.js';
import type { Slot } from '../../../slots/slot.js';
import type { Part, RoundId } from '../../apply/transactions/part.js';
import { isLeaseRecord } from '../../apply/codecs/value-codec.js';
import { notBootstrappedError } from '../../base/shard-errors.js';
import { TimeScale, type ShardTime } from '../../base/time-scale.js';
import { toMapKey } from '../../values/packed.js';
import type {
  Claim,
  ReadRequest,
  ReservedSlot,
  ReserveReply,
  SlotAnswer,
  SlotQuery,
  TransactionLink,
} from '../calls.js';
import {
  listDeclaredKeys,
  type LoadedKey,
  type RoundJob,
  type RoundReader,
  type SlotSnapshot,
} from '../job.js';
import { classifyRefusal, type Blockage, type RoundCalls } from './round-calls.js';
import { jobTooLargeError, slotBusyError } from './round-errors.js';

/** Limits the keys of a job, and the declared keys of a round. */
export const jobKeysMax = 10_000;
export const readBytesMax = 40 * MiB;
/** A round takes no further job once its execution has read this much. */
const executionBytesMax = 8 * MiB;
/**
 * A round also takes no further job after executing for 20 ms plus 1 ms per 10 declared keys, or at
 * most 100 ms. The limit grows with the keys because the next round would have to read them again.
 */
const [executionMsBase, keysPerMs, executionMsMax] = [20, 10, 100];
/** A `reserve` call gets about 300 ms: the shard's 200 ms wait for a slot, plus 100 ms to reply. */
const reserveTicksMax = 3;
/** Keys are prefetched 500 at a time, so that no call times out, until 16 MiB have been read. */
const [prefetchStepKeys, prefetchedBytesMax] = [500, 16 * MiB];

export interface CoordinatorReaderOptions {
  readonly clock: Clock;
  readonly calls: RoundCalls;
  readonly locate: TransactionLink['locate'];
  readonly reach: TransactionLink['nearestOf'];
  /** Undefined if nothing is to be reserved (T8). */
  readonly claim: Claim | undefined;
  readonly now: () => ShardTime;
  /**
   * Resolves when the next queries may be sent, given the bytes that earlier ones have returned. If it
   * rejects, they fail. By default they are sent at the end of the tick.
   */
  readonly waitToQuery?: (queriedBytes: number) => Promise<void>;
  /** Returns a known obstacle for these keys, so that the round can stop at once instead of waiting. */
  readonly findBlockage?: (keys: readonly Uint8Array[]) => Blockage | undefined;
}

/** What the first reply of a shard says about all its slots. */
type ShardState = Pick<SlotSnapshot, 'time' | 'isTimeCurrent' | 'isDiskFull'>;

interface PendingQuery {
  readonly request: ReadRequest['queries'][number];
  readonly resolve: (answer: SlotAnswer) => void;
  readonly reject: (error: unknown) => void;
}

export class CoordinatorReader implements RoundReader {
  time: ShardTime;
  private readonly options: CoordinatorReaderOptions;
  private readonly slots = new Map<Slot, { shard: GroupId; snapshot: SlotSnapshot }>();
  private readonly shardStates = new Map<GroupId, ShardState>();
  private readonly keys = new Map<string, LoadedKey>();
  private readonly undeclaredKeys = new Map<RoundJob, Uint8Array[]>();
  private readonly queries = new Map<GroupId, PendingQuery[]>();
  private readonly yieldIfDue: Pause;
  private bytes = 0;
  private queriedBytes = 0;
  private prefetchedBytes = 0;
  /** The time and byte count at which the execution began, and its maximum duration. */
  private execution = { ms: 0, msMax: 0, bytes: 0 };

  constructor(options: CoordinatorReaderOptions) {
    this.options = options;
    this.time = options.now();
    this.yieldIfDue = timeSlice(options.clock);
  }

  get signal(): AbortSignal {
    return this.options.calls.signal;
  }

  beginJob(): void {
    this.options.calls.throwIfInterrupted();
  }

  async pause(): Promise<void> {
    await this.yieldIfDue();
    this.options.calls.throwIfInterrupted();
  }

  get isFull(): boolean {
    const { ms, msMax, bytes } = this.execution;
    const elapsedMs = this.options.clock.monotonicMs() - ms;
    return elapsedMs >= msMax || this.bytes - bytes >= executionBytesMax;
  }

  get slotCount(): number {
    return this.slots.size;
  }

  find(key: Uint8Array): LoadedKey | undefined {
    return this.keys.get(toMapKey(key));
  }

  /** Returns the keys that a job has asked for so far, apart from those that it declares. */
  listUndeclaredKeys(job: RoundJob): readonly Uint8Array[] {
    return this.undeclaredKeys.get(job) ?? [];
  }

  /** Loads the declared keys. The execution begins when this resolves. */
  async loadDeclared(jobs: readonly RoundJob[]): Promise<void> {
    const keys = this.listMissing(jobs.flatMap(listDeclaredKeys));
    // A job that loads further keys may read any value, even of a key that another job has declared.
    const needsAll = jobs.some(({ loadsKeys }) => loadsKeys === true);
    const valueKeys = needsAll
      ? keys
      : this.listMissing(jobs.flatMap((job) => job.valueKeys ?? job.keys));
    if (valueKeys.length === keys.length) await this.loadValues(keys);
    else
      await Promise.all([
        this.loadValues(valueKeys),
        this.loadDeclaredHeads(omitKeys(keys, valueKeys)),
      ]);
    this.time = this.options.now();
    const msMax = Math.min(
      executionMsBase + Math.floor(this.keys.size / keysPerMs),
      executionMsMax,
    );
    this.execution = { ms: this.options.clock.monotonicMs(), msMax, bytes: this.bytes };
  }

  async load(keys: readonly Uint8Array[], job: RoundJob): Promise<void> {
    const missing = this.listMissing(keys);
    this.admitKeys(missing, job);
    await this.loadValues(missing);
  }

  async loadHeads(keys: readonly Uint8Array[], job: RoundJob): Promise<readonly LoadedKey[]> {
    this.admitKeys(keys, job);
    return this.reserve(keys, 'heads');
  }

  async prefetch(predicted: readonly Uint8Array[]): Promise<void> {
    // The job may not need a blocked key, so it must not wait for one (D186).
    const { findBlockage } = this.options;
    const keys = this.listMissing(predicted).filter((key) => findBlockage?.([key]) === undefined);
    while (keys.length > 0 && this.prefetchedBytes < prefetchedBytesMax) {
      const step = keys.splice(0, prefetchStepKeys);
      const loaded = await this.reserve(step, 'prefetch');
      for (const [n, key] of step.entries()) {
        const each = loaded[n];
        this.prefetchedBytes +=
          each === undefined ? prefetchedBytesMax : (each.record?.length ?? 0);
        if (each !== undefined) this.keys.set(toMapKey(key), each);
      }
    }
  }

  discardQueries(): void {
    this.bytes -= this.queriedBytes;
    this.queriedBytes = 0;
  }

  /** Groups parts by the shard from which their slots were read. */
  groupByShard(parts: readonly Part[]): Map<GroupId, Part[]> {
    const groups = new Map<GroupId, Part[]>();
    for (const part of parts) addToGroup(groups, this.getSlot(part.slot).shard, part);
    return groups;
  }

  /**
   * Validates a round that writes nothing, after its last read (T8). All values were then current at
   * the time of that read. The calls also end the reservations of `round`.
   */
  async check(parts: ReadonlyMap<GroupId, readonly Part[]>, round?: RoundId): Promise<void> {
    const { calls, reach } = this.options;
    const checks = [...parts].map(async ([shard, reads]) => {
      const vote = await calls.ask({ shard, send: () => reach(shard).check({ round, reads }) });
      if (vote !== 'valid') calls.fail(classifyRefusal(vote));
    });
    await Promise.all(checks);
  }

  private listMissing(keys: readonly Uint8Array[]): readonly Uint8Array[] {
    const missing = new Map<string, Uint8Array>();
    for (const key of keys) {
      const name = toMapKey(key);
      if (!this.keys.has(name)) missing.set(name, key);
    }
    return [...missing.values()];
  }

  private async loadValues(keys: readonly Uint8Array[]): Promise<void> {
    const loaded = await this.reserve(keys, 'values');
    for (const [at, key] of keys.entries()) this.keys.set(toMapKey(key), getAt(loaded, at));
  }

  /** A lease is loaded whole, because the revision that clients see is in its value. */
  private async loadDeclaredHeads(keys: readonly Uint8Array[]): Promise<void> {
    const leaseKeys: Uint8Array[] = [];
    for (const [at, { slot, record }] of (await this.reserve(keys, 'heads')).entries()) {
      if (isLeaseRecord(record)) leaseKeys.push(getAt(keys, at));
      else this.keys.set(toMapKey(getAt(keys, at)), { slot, record, isHead: true });
    }
    await this.loadValues(leaseKeys);
  }

  /**
   * Reserves the slots of the keys, on all their shards in parallel. The result of a prefetch has
   * holes for the keys of a shard whose reply would be too large.
   */
  private async reserve(
    keys: readonly Uint8Array[],
    purpose: 'values' | 'heads' | 'prefetch',
  ): Promise<LoadedKey[]> {
    const withoutValues = purpose === 'heads';
    const { calls, locate, reach, claim } = this.options;
    const indexesByShard = new Map<GroupId, number[]>();
    for (const [at, key] of keys.entries()) {
      const place = locate(key) ?? calls.fail({ kind: 'failed', error: notBootstrappedError() });
      addToGroup(indexesByShard, place.shard, at);
    }
    const loaded = new Array<LoadedKey>(keys.length);
    const reservations = [...indexesByShard].map(async ([shard, indexes]) => {
      const request = { claim, keys: indexes.map((at) => getAt(keys, at)), withoutValues };
      const send = (): Promise<ReserveReply | undefined> => {
        const reply = reach(shard).reserve(request);
        return purpose === 'prefetch' ? reply.catch(ignoreTooLarge) : reply;
      };
      const reply = await calls.ask({ shard, keys: request.keys, ticksMax: reserveTicksMax, send });
      if (reply === undefined) return;
      for (const [n, each] of this.acceptReply(shard, request.keys, reply).entries()) {
        if (purpose !== 'prefetch') this.countBytes(each.record?.length ?? 0);
        loaded[getAt(indexes, n)] = each;
      }
    });
    await Promise.all(reservations);
    return loaded;
  }

  private acceptReply(
    shard: GroupId,
    keys: readonly Uint8Array[],
    reply: ReserveReply,
  ): readonly LoadedKey[] {
    const { calls } = this.options;
    if (reply.kind === 'wounded') return calls.fail({ kind: 'wounded' });
    if (reply.kind === 'busy') {
      const busyKeys = reply.keyIndexes.map((at) => getAt(keys, at));
      const error = slotBusyError(shard, reply.lockedBy);
      return calls.fail({ kind: 'blocked', scope: 'slot', keys: busyKeys, error });
    }
    const state = this.shardStates.get(shard) ?? toShardState(reply);
    this.shardStates.set(shard, state);
    for (const slot of reply.slots) this.addSlot(shard, slot, state);
    return reply.keys.map(({ slot, record }) => ({ slot: this.getSlot(slot).snapshot, record }));
  }

  private addSlot(shard: GroupId, reserved: ReservedSlot, state: ShardState): void {
    const { slot, epoch, change, historyPosition, pinStart } = reserved;
    const { time, isTimeCurrent, isDiskFull } = state;
    const known = this.slots.get(slot);
    if (known === undefined) {
      const query = ((query: SlotQuery) =>
        this.query(shard, { slot, change, query })) as SlotSnapshot['query'];
      // Spreading the two objects would take several microseconds for each slot.
      const snapshot = {
        slot,
        epoch,
        change,
        historyPosition,
        pinStart,
        time,
        isTimeCurrent,
        isDiskFull,
        query,
      };
      this.slots.set(slot, { shard, snapshot });
    } else if (known.shard !== shard || known.snapshot.change !== change)
      this.options.calls.fail({ kind: 'conflict' });
  }

  private getSlot(slot: Slot): { readonly shard: GroupId; readonly snapshot: SlotSnapshot } {
    const known = this.slots.get(slot);
    if (known === undefined) throw new Error(`the round has not read slot ${slot}`);
    return known;
  }

  private query(shard: GroupId, request: PendingQuery['request']): Promise<SlotAnswer> {
    return new Promise((resolve, reject) => {
      if (addToGroup(this.queries, shard, { request, resolve, reject }) > 1) return;
      const { clock, waitToQuery } = this.options;
      const takePending = (): readonly PendingQuery[] => {
        const pending = this.queries.get(shard) ?? [];
        this.queries.delete(shard);
        return pending;
      };
      const send = (): void => {
        const pending = takePending();
        this.sendQueries(shard, pending).catch((error: unknown) => {
          rejectAll(pending, error);
        });
      };
      // A round does not wait in the run queue, because its reservations keep other jobs waiting.
      if (waitToQuery === undefined) clock.atEndOfTick(send);
      else
        waitToQuery(this.queriedBytes).then(send, (error: unknown) => {
          rejectAll(takePending(), error);
        });
    });
  }

  private async sendQueries(shard: GroupId, pending: readonly PendingQuery[]): Promise<void> {
    const { calls, reach, claim } = this.options;
    const queries = pending.map(({ request }) => request);
    const reply = await calls.ask({ shard, send: () => reach(shard).read({ claim, queries }) });
    if (reply.kind !== 'answered') return calls.fail(classifyRefusal(reply.kind));
    const bytes = reply.answers.reduce((sum, answer) => sum + measureAnswer(answer), 0);
    this.queriedBytes += bytes;
    this.countBytes(bytes);
    for (const [at, { resolve }] of pending.entries()) resolve(getAt(reply.answers, at));
  }

  /** Notes a job's undeclared keys, and interrupts the round if they cannot be read. */
  private admitKeys(keys: readonly Uint8Array[], job: RoundJob): void {
    const { calls, findBlockage } = this.options;
    let count = 0;
    for (const key of keys) count = job.keys.length + addToGroup(this.undeclaredKeys, job, key);
    if (count > jobKeysMax)
      calls.fail({ kind: 'failed', error: jobTooLargeError('keys', count, jobKeysMax) });
    const blockage = findBlockage?.(keys);
    if (blockage !== undefined) calls.fail(blockage);
  }

  private countBytes(bytes: number): void {
    this.bytes += bytes;
    if (this.bytes <= readBytesMax) return;
    const error = jobTooLargeError('bytes', this.bytes, readBytesMax);
    this.options.calls.fail({ kind: 'failed', error });
  }
}

function omitKeys(
  keys: readonly Uint8Array[],
  omitted: readonly Uint8Array[],
): readonly Uint8Array[] {
  if (omitted.length === 0) return keys;
  const names = new Set(omitted.map(toMapKey));
  return keys.filter((key) => !names.has(toMapKey(key)));
}

function rejectAll(pending: readonly PendingQuery[], error: unknown): void {
  for (const { reject } of pending) reject(error);
}

function ignoreTooLarge(error: unknown): undefined {
  if (error instanceof KvError && error.code === 'KV_TOO_LARGE') return undefined;
  throw error;
}

function toShardState(reply: Extract<ReserveReply, { kind: 'granted' }>): ShardState {
  const { wallMs, logMs, isLeader } = reply.time;
  const time = { wallMs, logMs, scale: new TimeScale(wallMs, logMs) };
  return { time, isTimeCurrent: isLeader, isDiskFull: reply.isDiskFull };
}

function measureAnswer(answer: SlotAnswer): number {
  switch (answer.kind) {
    case 'record':
      return answer.record?.length ?? 0;
    case 'page':
      return answer.pairs.reduce((sum, { key, value }) => sum + key.length + value.length, 0);
    case 'history':
      return 0;
  }
}

/** Adds an item to its group, and returns the size of the group. */
function addToGroup<K, T>(groups: Map<K, T[]>, key: K, item: T): number {
  const group = groups.get(key) ?? [];
  groups.set(key, group);
  return group.push(item);
}

function getAt<T>(items: readonly T[], at: number): T {
  const item = items[at];
  if (item === undefined) throw new RangeError(`a shard's reply lacks item ${at}`);
  return item;
}
