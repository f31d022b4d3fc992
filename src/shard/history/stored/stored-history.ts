/**
 * Stores the events of one replica on disk, so that a watch can resume after the ring buffer has lost
 * them. Each retention rule has its own sequence of records, called a chain. It holds the key changes
 * under the prefix of the rule, and all other kinds of events, such as flushes and slot transfers.
 *
 * Invariant: a watch never reads across entries that a chain has not seen. For example, if the
 * history has recorded up to entry 90 and the replica loads a snapshot of entry 120, the floor is 120
 * until that hole is filled from another replica (chain-holes.ts). A forced recovery deletes the chains,
 * because it may have lost entries that followed the recorded ones.
 */
import type { ReadHistoryReply, ReadHistoryRequest } from '../../../../proto/messages.js';
import type { LogIndex } from '../../../../raft/index.js';
import type { EngineBatch } from '../../../../storage/index.js';
import { replicaMarkerKey } from '../../../../storage/keys.js';
import { KiB, startsWith } from '../../../runtime/bytes.js';
import type { EventBatch } from '../event-batch.js';
import type { WatchedKeys } from '../prefix-tree.js';
import { decodeEvents, selectEventsByPrefix, type EntryEvents } from '../shard-event.js';
import { findRun, raiseBase, shrinkHole } from './chain-holes.js';
import { ChainStore, type ChainHost } from './chain-store.js';
import {
  decodeActivationIndex,
  encodeActivationKey,
  encodeChainKey,
  type Activation,
  type Chain,
  type EncodedEntry,
  type Hole,
  type RecordedEntry,
} from './history-codec.js';
import type { HistoryCopy } from './history-copy.js';
import { readCopiedRecords, readHistoryPage } from './history-tasks.js';
import type { ReadTurns } from './read-turns.js';

/** A record ends once it reaches this size. It can be larger, because a log entry is never split. */
const recordBytesTarget = 256 * KiB;

/** The node provides these settings and services to the stored history of each replica. */
export interface HistoryHost extends ChainHost {
  /**
   * A log entry whose events exceed this size is not stored, because a read would have to hold them
   * all in memory.
   */
  readonly entryBytesMax: number;
  readonly readTurns: ReadTurns;
  /** Returns whether the disk has room for the events of other replicas. */
  hasRoomForCopies(): boolean;
}

export interface StoredPage {
  readonly entries: readonly EntryEvents[];
  /** The page is complete up to this log index. */
  readonly through: LogIndex;
  /** The page is complete only for the requested watches within this prefix. */
  readonly retainedPrefix: Uint8Array;
}

export class StoredHistory extends ChainStore<HistoryHost> {
  /** True while the end of a backfill is being synced to disk. */
  private isSyncing = false;

  /** All engine keys of the replica begin with `replica`. */
  constructor(host: HistoryHost, replica: Uint8Array) {
    super(host, replicaMarkerKey(replica, 'w'));
  }

  /**
   * The most bytes of events that are stored for one log entry. A larger entry leaves a gap in the
   * history, so watches cannot resume from before it.
   */
  get entryBytesMax(): number {
    return this.host.prefixes.length > 0 ? this.host.entryBytesMax : Infinity;
  }

  // ---- Recording

  /** Adds the events of an apply batch to its engine batch, which the caller must write at once. */
  record(events: EventBatch, batch: EngineBatch, appliedIndex: LogIndex): void {
    this.recordBatch(batch, appliedIndex, (chain) => {
      this.extendChain(chain, events, batch);
    });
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

  // ---- Backfill

  /** True while the replica expects events from other replicas, which should stay available until then. */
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

  /** Writes copied records, and lowers the floor in the same batch. Does nothing if the hole has changed. */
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
        chainKey: encodeChainKey(this.storeKey, chain),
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

  /** Returns the log index at which this shard began to serve a slot in an epoch, if a chain has it. */
  async findActivation(activation: Activation): Promise<LogIndex | undefined> {
    for (const chain of this.chains) {
      const key = encodeActivationKey(encodeChainKey(this.storeKey, chain), activation);
      const [value] = await this.host.engine.getManyWithinBytes([key], KiB);
      if (!value) continue;
      const index = decodeActivationIndex(value);
      if (index !== undefined) return index;
      this.host.onDamage();
    }
    return undefined;
  }

  /** Lists the chains that hold all keys of a watch, the one with the longest prefix first. */
  private listChains({ key }: Pick<WatchedKeys, 'key'>): readonly Chain[] {
    return this.chains
      .filter(({ prefix }) => startsWith(key, prefix))
      .sort((a, b) => b.prefix.length - a.prefix.length);
  }
}

function decodeEntry({ index, events }: EncodedEntry): EntryEvents {
  return { index, events: decodeEvents(events) };
}
