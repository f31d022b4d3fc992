/**
 * Stores the events of one replica on disk, so that a watch can resume after the ring buffer has lost
 * them. Each retention rule has its own sequence of records, called a chain. It holds the key changes
 * under the prefix of the rule, and all other kinds of events, such as flushes and slot transfers.
 *
 * Invariant (H1): a chain has every event after the log index `floor`. Records join the engine batch
 * that holds the applied index, so a crash loses both or neither, and the replay writes them again.
 *
 * Invariant (H2): a watch never reads across entries that a chain has not seen. For example, if the
 * history has recorded up to entry 90 and the replica loads a snapshot of entry 120, the floor is 120
 * until that hole is filled from another replica (chain-holes.ts). A forced recovery deletes the chains,
 * because it may have lost entries that followed the recorded ones (D416).
 */
import type { ReadHistoryReply, ReadHistoryRequest } from '../../../../proto/messages.js';
import type { LogIndex } from '../../../../raft/index.js';
import type { Engine, EngineBatch, EngineTask, KeyRange } from '../../../../storage/index.js';
import { KiB, startsWith } from '../../../runtime/bytes.js';
import type { EventBatch } from '../event-batch.js';
import type { WatchedKeys } from '../prefix-tree.js';
import { decodeEvents, selectEventsByPrefix, type EntryEvents } from '../shard-event.js';
import { addHole, findRun, raiseBase, shrinkHole } from './chain-holes.js';
import {
  decodeActivationIndex,
  decodeState,
  encodeActivationIndex,
  encodeActivationKey,
  encodeChainKey,
  encodeRecord,
  encodeRecordKey,
  encodeState,
  encodeStateKey,
  getHistoryRange,
  type Activation,
  type Chain,
  type EncodedEntry,
  type Hole,
  type NewRecord,
  type RecordedEntry,
} from './history-codec.js';
import type { HistoryCopy } from './history-copy.js';
import {
  listOldRecords,
  readCopiedRecords,
  readHistoryPage,
  type TrimLimits,
} from './history-tasks.js';
import type { ReadTurns } from './read-turns.js';

/** A record ends once it reaches this size. It can be larger, because a log entry is never split. */
const recordBytesTarget = 256 * KiB;

/** The node provides these settings and services to the stored history of each replica. */
export interface HistoryHost {
  readonly engine: Engine;
  /** The replica's log has this generation, which a forced recovery changes. */
  readonly generation: number;
  /** Lists the prefix of each retention rule. */
  readonly prefixes: readonly Uint8Array[];
  /**
   * A log entry whose events exceed this size is not stored, because a read would have to hold them
   * all in memory.
   */
  readonly entryBytesMax: number;
  readonly readTurns: ReadTurns;
  readonly counts: { writtenBytes: number; copiedBytes: number; reads: number };
  /** Returns whether the cluster level and the free disk space allow a new chain for one of `prefixes`. */
  mayBeginChain(prefix: Uint8Array): boolean;
  /** Returns whether the disk has room for the events of other replicas. */
  hasRoomForCopies(): boolean;
  wallMs(): number;
  onDamage(): void;
  onClosed(): void;
}

export interface StoredPage {
  readonly entries: readonly EntryEvents[];
  /** The page is complete up to this log index. */
  readonly through: LogIndex;
  /** The page is complete only for the requested watches within this prefix (H3). */
  readonly retainedPrefix: Uint8Array;
}

export class StoredHistory {
  private chains: readonly Chain[] = [];
  private appliedIndex: LogIndex = 0;
  /**
   * Counts the range deletes in progress. No chain may begin during one, because its records could
   * be deleted too.
   */
  private runningRangeDeletes = 0;
  /** Settles when the running step of trimming has listed its records. */
  private trimListing: Promise<unknown> | undefined;
  /** True while the end of a backfill is being synced to disk. */
  private isSyncing = false;
  private isLoaded = false;
  private isClosed = false;
  private readonly host: HistoryHost;
  /** All engine keys of the replica start with this prefix. */
  private readonly replica: Uint8Array;
  private readonly stateKey: Uint8Array;

  constructor(host: HistoryHost, replica: Uint8Array) {
    this.host = host;
    this.replica = replica;
    this.stateKey = encodeStateKey(replica);
  }

  /** True if the replica records its events, or will from its next batch on. */
  get isEnabled(): boolean {
    return (
      this.chains.length > 0 || this.host.prefixes.some((prefix) => this.host.mayBeginChain(prefix))
    );
  }

  /**
   * The most bytes of events that are stored for one log entry. A larger entry leaves a gap in the
   * history, so watches cannot resume from before it.
   */
  get entryBytesMax(): number {
    return this.host.prefixes.length > 0 ? this.host.entryBytesMax : Infinity;
  }

  get generation(): number {
    return this.host.generation;
  }

  get bytes(): number {
    return this.chains.reduce((sum, { bytes }) => sum + bytes, 0);
  }

  /**
   * Returns the chain of a rule. `prefix` must be one of the host's `prefixes`, because it is
   * compared by identity.
   */
  findChain(prefix: Uint8Array): Chain | undefined {
    return this.chains.find((chain) => chain.prefix === prefix);
  }

  /** Called after a restart or a snapshot install. */
  async load(appliedIndex: LogIndex): Promise<void> {
    this.isLoaded = false;
    await this.loadChains(appliedIndex);
    this.isLoaded = true;
  }

  /** Gives the chains a hole for the entries that they have missed, and deletes those that cannot continue (H2). */
  private async loadChains(appliedIndex: LogIndex): Promise<void> {
    const { engine, prefixes, generation } = this.host;
    const isBeingDropped = this.runningRangeDeletes > 0;
    this.chains = [];
    this.appliedIndex = appliedIndex;
    const [value] = await engine.getMany([this.stateKey]);
    if (value === undefined) return;
    const state = decodeState(value);
    if (state === undefined) this.host.onDamage();
    const canContinue =
      state !== undefined && state.appliedIndex <= appliedIndex && state.generation === generation;
    if (!canContinue || isBeingDropped) return engine.clear(getHistoryRange(this.replica));
    const missed = { after: state.appliedIndex, through: appliedIndex, timeMs: this.host.wallMs() };
    const kept: Chain[] = [];
    for (const chain of state.chains) {
      addHole(chain, missed);
      const prefix = prefixes.find((each) => Buffer.compare(each, chain.prefix) === 0);
      if (prefix === undefined) await engine.clear(getHistoryRange(this.replica, chain));
      else kept.push({ ...chain, prefix });
    }
    if (kept.length === 0) return engine.clear(getHistoryRange(this.replica));
    this.chains = kept;
    if (kept.length < state.chains.length) await this.writeWithState(engine.batch());
  }

  /** Deletes a chain. A new one begins with the first batch for which the host allows it. */
  async drop(chain: Chain): Promise<void> {
    const { engine } = this.host;
    if (!this.isCurrent(chain)) return;
    this.chains = this.chains.filter((each) => each !== chain);
    this.runningRangeDeletes++;
    await engine.clear(getHistoryRange(this.replica, this.chains.length > 0 ? chain : undefined));
    this.runningRangeDeletes--;
    if (!this.isClosed && this.chains.length > 0) await this.writeWithState(engine.batch());
  }

  /**
   * Forgets all chains, because their events came from a damaged state. The caller must delete the
   * returned range before the next `load`, after which other replicas supply the events again.
   */
  discard(): KeyRange {
    this.isLoaded = false;
    this.chains = [];
    return getHistoryRange(this.replica);
  }

  /** Ends trimming and reading. A stopping replica may still apply a batch, so recording goes on. */
  close(): void {
    this.isClosed = true;
    this.host.onClosed();
  }

  // ---- Recording

  /** Adds the events of an apply batch to its engine batch, which the caller must write at once. */
  record(events: EventBatch, batch: EngineBatch, appliedIndex: LogIndex): void {
    this.beginChains();
    this.appliedIndex = appliedIndex;
    if (this.chains.length === 0) return;
    for (const chain of this.chains) this.extendChain(chain, events, batch);
    this.putState(batch);
  }

  private beginChains(): void {
    if (this.chains.length === this.host.prefixes.length || this.runningRangeDeletes > 0) return;
    this.chains = this.host.prefixes.flatMap(
      (prefix) =>
        this.findChain(prefix) ?? (this.host.mayBeginChain(prefix) ? this.createChain(prefix) : []),
    );
  }

  /** Returns a chain without records, for which all entries so far are a hole. */
  private createChain(prefix: Uint8Array): Chain {
    const indexes = { floor: 0, base: 0, trimmedIndex: 0, headIndex: 0 };
    const chain = { prefix, ...indexes, holes: [], bytes: 0, oldestMs: 0 };
    addHole(chain, { after: 0, through: this.appliedIndex, timeMs: this.host.wallMs() });
    return chain;
  }

  private extendChain(chain: Chain, source: EventBatch, batch: EngineBatch): void {
    const bytes = source.writer.view();
    let entries: RecordedEntry[] = [];
    let recordBytes = 0;
    for (const { index, from, to, activations } of source.entries) {
      const events = selectEventsByPrefix(bytes.subarray(from, to), chain.prefix);
      if (events.length > this.host.entryBytesMax) raiseBase(chain, index);
      else if (events.length > 0) entries.push({ index, events, activations });
      recordBytes += events.length;
      if (recordBytes < recordBytesTarget) continue;
      this.appendRecord(chain, entries, batch);
      [entries, recordBytes] = [[], 0];
    }
    this.appendRecord(chain, entries, batch);
  }

  private appendRecord(chain: Chain, entries: readonly RecordedEntry[], batch: EngineBatch): void {
    this.putRecord(
      chain,
      { previousIndex: chain.headIndex, timeMs: this.host.wallMs(), entries },
      batch,
    );
  }

  private putRecord(
    chain: Chain,
    { previousIndex, timeMs, entries }: NewRecord,
    batch: EngineBatch,
  ): void {
    const last = entries.at(-1);
    if (last === undefined) return;
    const chainKey = encodeChainKey(this.replica, chain);
    const activations: Activation[] = [];
    for (const entry of entries)
      for (const activation of entry.activations) {
        activations.push(activation);
        batch.put(encodeActivationKey(chainKey, activation), encodeActivationIndex(entry.index));
      }
    const key = encodeRecordKey(chainKey, last.index);
    const value = encodeRecord({ previousIndex, timeMs, activations, entries });
    batch.put(key, value);
    if (chain.bytes === 0) chain.oldestMs = timeMs;
    chain.headIndex = Math.max(chain.headIndex, last.index);
    chain.bytes += key.length + value.length;
    this.host.counts.writtenBytes += key.length + value.length;
  }

  private putState(batch: EngineBatch): void {
    batch.put(
      this.stateKey,
      encodeState({
        generation: this.host.generation,
        appliedIndex: this.appliedIndex,
        chains: this.chains,
      }),
    );
  }

  private writeWithState(batch: EngineBatch, options = { sync: false }): Promise<void> {
    this.putState(batch);
    return this.host.engine.write(batch, options);
  }

  // ---- Backfill

  /** True while the replica expects events from other replicas, which should stay available until then (D574). */
  get isBackfilling(): boolean {
    const isExpected = (chain: Chain): boolean => this.findHole(chain)?.isPostponed !== true;
    return this.isSyncing || this.listIncompleteChains().some(isExpected);
  }

  /**
   * Lists the chains that have a hole to fill. It first creates the chains of new rules, because an idle
   * shard applies no batch that would create them.
   */
  listIncompleteChains(): readonly Chain[] {
    if (this.isLoaded) this.beginChains();
    return this.chains.filter((chain) => this.findHole(chain) !== undefined);
  }

  /** Returns a chain's newest hole, if it may be filled now. */
  findHole(chain: Chain): Hole | undefined {
    return this.isCurrent(chain) && this.host.hasRoomForCopies() ? chain.holes.at(-1) : undefined;
  }

  /** Writes copied records, and lowers the floor in the same batch (H1). Does nothing if the hole has changed. */
  async fillHole(chain: Chain, hole: Hole, { records, rest, bytes }: HistoryCopy): Promise<void> {
    // Trimming would pass over records that were inserted after its listing, and never delete them.
    while (this.trimListing !== undefined) await this.trimListing;
    if (this.findHole(chain) !== hole) return;
    const { engine, entryBytesMax, counts } = this.host;
    const batch = engine.batch();
    const oversized = records.findLastIndex(({ entries }) =>
      entries.some(({ events }) => events.length > entryBytesMax),
    );
    for (const record of records.slice(oversized + 1)) this.putRecord(chain, record, batch);
    chain.oldestMs = Math.min(chain.oldestMs, rest.timeMs);
    counts.copiedBytes += bytes;
    shrinkHole(chain, rest);
    raiseBase(chain, records[oversized]?.entries.at(-1)?.index ?? 0);
    await this.writeBackfill(chain, batch);
  }

  /** Gives up a hole that no replica can fill, and with it all earlier events. */
  async abandonHole(chain: Chain, hole: Hole): Promise<void> {
    raiseBase(chain, hole.through);
    await this.writeBackfill(chain, this.host.engine.batch());
  }

  /**
   * Writes a batch of the backfill, and syncs it if the chain has no hole left. Replaying the Raft log
   * cannot restore copied events after a crash, and the replica that supplied them may now be removed.
   */
  private async writeBackfill(chain: Chain, batch: EngineBatch): Promise<void> {
    this.isSyncing = chain.holes.length === 0;
    await this.writeWithState(batch, { sync: this.isSyncing });
    this.isSyncing = false;
  }

  /**
   * Answers KV.ReadHistory with the newest events of the requested range. Unlike a watch, it also reads
   * the records that precede this replica's own holes.
   */
  async readCopy(request: ReadHistoryRequest): Promise<ReadHistoryReply> {
    const { prefix, generation } = request;
    if (generation !== this.generation) return { hasEvents: false };
    // A node without rules answers at once, because `appliedIndex` stands still with --watch-history-mib 0.
    if (this.host.prefixes.length === 0) return { hasEvents: false };
    if (!this.isLoaded || this.appliedIndex < request.through) return { isUnavailable: true };
    for (const chain of this.listChains({ key: prefix })) {
      const run = findRun(chain, request.through);
      if (run === undefined) continue;
      const after = Math.max(request.after, run.floor);
      const through = Math.min(request.through, run.headIndex);
      if (through <= after) return { hasEvents: true, after };
      const range = this.getRecordRange(chain, after);
      const input = {
        range,
        chainKey: encodeChainKey(this.replica, chain),
        after,
        through,
        prefix,
      };
      const page = await this.host.readTurns.run((scanBytes) =>
        this.runTask(readCopiedRecords, { ...input, scanBytes }, chain),
      );
      if (page === undefined || !this.isCurrent(chain)) return { isUnavailable: true };
      if (page.after < request.through) return { hasEvents: true, ...page };
      this.handleMissingRecord(chain, through);
    }
    return { hasEvents: false };
  }

  // ---- Trimming

  /**
   * Deletes some of a chain's oldest records, and raises its floor in the same batch (H1). It uses
   * point deletes, because a range delete would empty the record cache. Returns the bytes freed.
   */
  async trim(chain: Chain, limits: TrimLimits): Promise<number> {
    if (!this.isCurrent(chain)) return 0;
    const { headIndex, oldestMs, bytes: bytesBefore } = chain;
    const range = this.getRecordRange(chain, chain.trimmedIndex);
    const request = { ...limits, range, oldestMs, nowMs: this.host.wallMs() };
    const listing = this.runTask(listOldRecords, request, chain);
    this.trimListing = listing;
    const old = await listing;
    this.trimListing = undefined;
    if (!this.isCurrent(chain)) return 0;
    const chainKey = encodeChainKey(this.replica, chain);
    const batch = this.host.engine.batch();
    for (const index of old.indexes) batch.delete(encodeRecordKey(chainKey, index));
    for (const each of old.activations) batch.delete(encodeActivationKey(chainKey, each));
    // If no record remains in the range, its whole recorded size is subtracted. That corrects the
    // size of a chain that has lost records to damage.
    const isEmptied = old.nextMs === undefined;
    // A hole after the last record remains, because its events may be recent.
    chain.trimmedIndex =
      isEmptied && chain.holes.length === 0
        ? headIndex
        : (old.indexes.at(-1) ?? chain.trimmedIndex);
    const freedBytes = isEmptied ? bytesBefore : Math.min(old.bytes, bytesBefore);
    chain.bytes -= freedBytes;
    raiseBase(chain, chain.trimmedIndex);
    chain.oldestMs = old.nextMs ?? this.host.wallMs();
    await this.writeWithState(batch);
    return freedBytes;
  }

  // ---- Reading

  /**
   * Returns the lowest log index from which a watch can resume, or Infinity if no chain covers its
   * keys.
   */
  findFloor(watch: WatchedKeys): LogIndex {
    return Math.min(...this.listChains(watch).map(({ floor }) => floor));
  }

  /**
   * Reads a page of the events from `after` up to `until`. Of the chains that cover the first watch
   * and still have those events, it uses the one with the longest prefix, and returns undefined if
   * there is none. The page is empty and ends at `after` if the node is too busy with other reads.
   */
  async read(
    watches: readonly WatchedKeys[],
    { after, until }: { readonly after: LogIndex; readonly until: LogIndex },
  ): Promise<StoredPage | undefined> {
    const [first] = watches;
    for (const chain of first === undefined ? [] : this.listChains(first)) {
      const { prefix: retainedPrefix, headIndex } = chain;
      if (after < chain.floor) continue;
      if (after >= headIndex) return { entries: [], through: until, retainedPrefix };
      const request = {
        range: this.getRecordRange(chain, after),
        after,
        headIndex,
        until,
        watches,
      };
      const result = await this.host.readTurns.run((scanBytes) =>
        this.runTask(readHistoryPage, { ...request, scanBytes }, chain),
      );
      if (result === undefined) return { entries: [], through: after, retainedPrefix };
      this.host.counts.reads++;
      if (!this.isCurrent(chain)) return undefined;
      if (result.kind === 'page')
        return {
          entries: result.entries.map(decodeEntry),
          through: result.through,
          retainedPrefix,
        };
      this.handleMissingRecord(chain, result.floor);
    }
    return undefined;
  }

  private handleMissingRecord(chain: Chain, index: LogIndex): void {
    // A record that is missing below the base was trimmed during the read, which is no damage.
    if (index <= chain.base) return;
    raiseBase(chain, index);
    this.host.onDamage();
  }

  /** Returns the log index at which this shard began to serve a slot in an epoch, if a chain has it. */
  async findActivation(activation: Activation): Promise<LogIndex | undefined> {
    for (const chain of this.chains) {
      const key = encodeActivationKey(encodeChainKey(this.replica, chain), activation);
      const [value] = await this.host.engine.getManyWithinBytes([key], KiB);
      if (!value) continue;
      const index = decodeActivationIndex(value);
      if (index !== undefined) return index;
      this.host.onDamage();
    }
    return undefined;
  }

  /** Lists the chains that hold all keys of a watch, the one with the longest prefix first (H3). */
  private listChains({ key }: Pick<WatchedKeys, 'key'>): readonly Chain[] {
    return this.chains
      .filter(({ prefix }) => startsWith(key, prefix))
      .sort((a, b) => b.prefix.length - a.prefix.length);
  }

  private isCurrent(chain: Chain): boolean {
    return !this.isClosed && this.chains.includes(chain);
  }

  /**
   * Returns the key range of the records after a log index. Its bounds are tight, so that a task
   * need not skip the tombstones of trimmed records.
   */
  private getRecordRange(chain: Chain, after: LogIndex): KeyRange {
    const chainKey = encodeChainKey(this.replica, chain);
    return {
      start: encodeRecordKey(chainKey, after + 1),
      end: encodeRecordKey(chainKey, chain.headIndex + 1),
    };
  }

  private runTask<I extends { readonly range: KeyRange }, O>(
    task: EngineTask<I, O>,
    input: I,
    { bytes }: Chain,
  ): Promise<O> {
    return this.host.engine.runTask(task, input, { range: input.range, writtenRanges: [], bytes });
  }
}

function decodeEntry({ index, events }: EncodedEntry): EntryEvents {
  return { index, events: decodeEvents(events) };
}
