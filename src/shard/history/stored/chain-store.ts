/**
 * Stores what the log entries of one replica have changed, in linked sequences of records called chains.
 * The watch history and the key journal both build on this class.
 *
 * Invariant: a chain covers every log entry after its `floor`. Records join the engine batch
 * that holds the applied index, so a crash loses both or neither, and the replay writes them again.
 */
import type { LogIndex } from '../../../../raft/index.js';
import type { Engine, EngineBatch, EngineTask, KeyRange } from '../../../../storage/index.js';
import { addHole, raiseBase } from './chain-holes.js';
import {
  decodeState,
  encodeActivationIndex,
  encodeActivationKey,
  encodeChainKey,
  encodeRecord,
  encodeRecordKey,
  encodeState,
  encodeStateKey,
  getStoreRange,
  type Activation,
  type Chain,
  type NewRecord,
  type RecordedEntry,
} from './history-codec.js';
import { listOldRecords, type TrimLimits } from './history-tasks.js';

/** The node provides these settings and services to each chain store. */
export interface ChainHost {
  readonly engine: Engine;
  /** The replica's log has this generation, which a forced recovery changes. */
  readonly generation: number;
  /** Lists the prefix of each retention rule. */
  readonly prefixes: readonly Uint8Array[];
  readonly counts: { writtenBytes: number; copiedBytes: number; reads: number };
  /** Returns whether the cluster's state and the free disk space allow a new chain for one of `prefixes`. */
  mayBeginChain(prefix: Uint8Array): boolean;
  wallMs(): number;
  onDamage(): void;
  onClosed(): void;
}

export abstract class ChainStore<Host extends ChainHost = ChainHost> {
  protected chains: readonly Chain[] = [];
  protected appliedIndex: LogIndex = 0;
  /**
   * Counts the range deletes in progress. No chain may begin during one, because its records could
   * be deleted too.
   */
  private runningRangeDeletes = 0;
  /** Settles when the running step of trimming has listed its records. */
  protected trimListing: Promise<unknown> | undefined;
  protected isLoaded = false;
  private isClosed = false;
  protected readonly host: Host;
  /** All engine keys of the store start with this prefix. */
  protected readonly storeKey: Uint8Array;
  private readonly stateKey: Uint8Array;

  constructor(host: Host, storeKey: Uint8Array) {
    this.host = host;
    this.storeKey = storeKey;
    this.stateKey = encodeStateKey(storeKey);
  }

  /** True if the replica records its batches, or will from its next batch on. */
  get isEnabled(): boolean {
    return (
      this.chains.length > 0 || this.host.prefixes.some((prefix) => this.host.mayBeginChain(prefix))
    );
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

  /** Gives the chains a hole for the entries that they have missed, and deletes those that cannot continue. */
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
    if (!canContinue || isBeingDropped) return engine.clear(getStoreRange(this.storeKey));
    const missed = { after: state.appliedIndex, through: appliedIndex, timeMs: this.host.wallMs() };
    const kept: Chain[] = [];
    for (const chain of state.chains) {
      addHole(chain, missed);
      const prefix = prefixes.find((each) => Buffer.compare(each, chain.prefix) === 0);
      if (prefix === undefined) await engine.clear(getStoreRange(this.storeKey, chain));
      else kept.push({ ...chain, prefix });
    }
    if (kept.length === 0) return engine.clear(getStoreRange(this.storeKey));
    this.chains = kept;
    if (kept.length < state.chains.length) await this.writeWithState(engine.batch());
  }

  /** Deletes a chain. A new one begins with the first batch for which the host allows it. */
  async drop(chain: Chain): Promise<void> {
    const { engine } = this.host;
    if (!this.isCurrent(chain)) return;
    this.chains = this.chains.filter((each) => each !== chain);
    this.runningRangeDeletes++;
    await engine.clear(getStoreRange(this.storeKey, this.chains.length > 0 ? chain : undefined));
    this.runningRangeDeletes--;
    if (!this.isClosed && this.chains.length > 0) await this.writeWithState(engine.batch());
  }

  /**
   * Forgets all chains, for example because they came from a damaged state. The caller must delete the
   * returned range before the next `load`.
   */
  discard(): KeyRange {
    this.isLoaded = false;
    this.chains = [];
    return getStoreRange(this.storeKey);
  }

  /** Ends trimming and reading. A stopping replica may still apply a batch, so recording goes on. */
  close(): void {
    this.isClosed = true;
    this.host.onClosed();
  }

  // ---- Recording

  /** Advances the chains past an apply batch. `extend` adds the records of one chain to `batch`. */
  protected recordBatch(
    batch: EngineBatch,
    appliedIndex: LogIndex,
    extend: (chain: Chain) => void,
  ): void {
    this.beginChains();
    this.appliedIndex = appliedIndex;
    if (this.chains.length === 0) return;
    for (const chain of this.chains) extend(chain);
    this.putState(batch);
  }

  protected beginChains(): void {
    if (this.chains.length === this.host.prefixes.length || this.runningRangeDeletes > 0) return;
    this.chains = this.host.prefixes.flatMap(
      (prefix) =>
        this.findChain(prefix) ?? (this.host.mayBeginChain(prefix) ? this.createChain(prefix) : []),
    );
  }

  /** Returns a chain without records, for which all entries so far are a hole. */
  protected createChain(prefix: Uint8Array): Chain {
    const indexes = { floor: 0, base: 0, trimmedIndex: 0, headIndex: 0 };
    const chain = { prefix, ...indexes, holes: [], bytes: 0, oldestMs: 0 };
    addHole(chain, { after: 0, through: this.appliedIndex, timeMs: this.host.wallMs() });
    return chain;
  }

  protected appendRecord(
    chain: Chain,
    entries: readonly RecordedEntry[],
    batch: EngineBatch,
  ): void {
    this.putRecord(
      chain,
      { previousIndex: chain.headIndex, timeMs: this.host.wallMs(), entries },
      batch,
    );
  }

  protected putRecord(
    chain: Chain,
    { previousIndex, timeMs, entries }: NewRecord,
    batch: EngineBatch,
  ): void {
    const last = entries.at(-1);
    if (last === undefined) return;
    const chainKey = encodeChainKey(this.storeKey, chain);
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

  protected writeWithState(batch: EngineBatch, options = { sync: false }): Promise<void> {
    this.putState(batch);
    return this.host.engine.write(batch, options);
  }

  // ---- Trimming

  /**
   * Deletes some of a chain's oldest records, and raises its floor in the same batch. It uses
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
    const chainKey = encodeChainKey(this.storeKey, chain);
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

  protected handleMissingRecord(chain: Chain, index: LogIndex): void {
    // A record that is missing below the base was trimmed during the read, which is no damage.
    if (index <= chain.base) return;
    raiseBase(chain, index);
    this.host.onDamage();
  }

  protected isCurrent(chain: Chain): boolean {
    return !this.isClosed && this.chains.includes(chain);
  }

  /**
   * Returns the key range of the records after a log index. Its bounds are tight, so that a task
   * need not skip the tombstones of trimmed records.
   */
  protected getRecordRange(chain: Chain, after: LogIndex): KeyRange {
    const chainKey = encodeChainKey(this.storeKey, chain);
    return {
      start: encodeRecordKey(chainKey, after + 1),
      end: encodeRecordKey(chainKey, chain.headIndex + 1),
    };
  }

  protected runTask<I extends { readonly range: KeyRange }, O>(
    task: EngineTask<I, O>,
    input: I,
    { bytes }: Chain,
  ): Promise<O> {
    return this.host.engine.runTask(task, input, { range: input.range, writtenRanges: [], bytes });
  }
}
