/**
 * The key journal lists the records that a replica has changed, so that a restore point need not scan
 * the shard for them. It is stored as one chain of linked records (chain-store.ts), and holds no values.
 * Its *floor* is the log index after which it is complete.
 *
 * Invariant: if a log entry after the floor changes a record that backups contain, the journal
 * either names that record or marks its slot as replaced. For example, a put adds an entry, a flush
 * marks its slots, and an installed snapshot raises the floor to its index.
 */
import type { JournalInView, TermStart } from '../../../../proto/messages.js';
import type { LogIndex } from '../../../../raft/index.js';
import type { EngineBatch, KeyRange } from '../../../../storage/index.js';
import { replicaMarkerKey } from '../../../../storage/keys.js';
import { noBytes } from '../../../runtime/bytes.js';
import { ChainStore, type ChainHost } from '../stored/chain-store.js';
import { encodeChainKey, getStoreRange, type Chain } from '../stored/history-codec.js';
import {
  decodeReplacedSlots,
  decodeTermStarts,
  encodeReplacedSlots,
  encodeTermStarts,
  JournalBatch,
} from './journal-codec.js';

/** The journal remembers the beginnings of this many terms, which far exceeds the elections between two points. */
const termStartsMax = 64;

interface JournalHost extends ChainHost {
  /** The journal calls this when it has begun or loaded a chain, which needs trimming from then on. */
  onRecording(): void;
}

/** Describes a journal at one log index. Later batches do not change this object. */
export interface JournalView {
  readonly position: JournalInView;
  /** Maps each replaced slot to the last log index of the apply batch that replaced it. */
  readonly replacedIndexes: ReadonlyMap<number, LogIndex>;
  readonly chainKey: Uint8Array;
  /** The journal has no entries after this log index. */
  readonly headIndex: LogIndex;
  /** A reader calls this when it finds the record that ends at `index` missing or damaged. */
  onDamage(index: LogIndex): void;
}

export class KeyJournal extends ChainStore<JournalHost> {
  /** This range holds all engine keys of the journal. It lies between the shard's state and its key index. */
  readonly range: KeyRange;
  private readonly replacedSlotsKey: Uint8Array;
  private readonly termStartsKey: Uint8Array;
  private replacedIndexes = new Map<number, LogIndex>();
  private termStarts: readonly TermStart[] = [];

  /** All engine keys of the replica begin with `replica`. */
  constructor(host: JournalHost, replica: Uint8Array) {
    super(host, replicaMarkerKey(replica, 'j'));
    this.range = getStoreRange(this.storeKey);
    this.replacedSlotsKey = replicaMarkerKey(replica, 'jx');
    this.termStartsKey = replicaMarkerKey(replica, 'jt');
  }

  override async load(appliedIndex: LogIndex): Promise<void> {
    await super.load(appliedIndex);
    this.termStarts = [];
    const [chain] = this.chains;
    if (chain === undefined) return;
    const [value, storedStarts] = await this.host.engine.getMany([
      this.replacedSlotsKey,
      this.termStartsKey,
    ]);
    const indexes = value && decodeReplacedSlots(value);
    // Release 0.5.0 stores no term starts.
    const termStarts = storedStarts === undefined ? [] : decodeTermStarts(storedStarts);
    if (indexes === undefined || termStarts === undefined) {
      this.host.onDamage();
      return this.drop(chain);
    }
    this.replacedIndexes = indexes;
    this.termStarts = termStarts;
    this.host.onRecording();
  }

  /** Returns the collector for the next apply batch, or undefined if the journal is off. */
  beginBatch(): JournalBatch | undefined {
    return this.isEnabled ? new JournalBatch(this.termStarts.at(-1)?.term) : undefined;
  }

  /** Adds the changes of an apply batch to its engine batch, which the caller must write at once. */
  record(changes: JournalBatch | undefined, batch: EngineBatch, index: LogIndex): void {
    // The journal may have been switched on during this batch, but it can begin only with the next one.
    if (changes === undefined) {
      this.appliedIndex = index;
      return;
    }
    const isFirstBatch = this.chains.length === 0;
    this.recordBatch(batch, index, (chain) => {
      const { entries, replacedSlots, termStarts } = changes;
      if (entries.size > 0)
        this.appendRecord(chain, [{ index, events: entries.view(), activations: [] }], batch);
      for (const slot of replacedSlots) this.replacedIndexes.set(slot, index);
      // A new chain stores even an empty list, so that `load` can treat a missing list as damage.
      if (isFirstBatch || replacedSlots.length > 0) this.putReplacedSlots(chain, batch);
      if (isFirstBatch || termStarts.length > 0) {
        this.termStarts = [...this.termStarts, ...termStarts].slice(-termStartsMax);
        batch.put(this.termStartsKey, encodeTermStarts(this.termStarts));
      }
      if (isFirstBatch) this.host.onRecording();
    });
  }

  private putReplacedSlots({ floor }: Chain, batch: EngineBatch): void {
    for (const [slot, index] of this.replacedIndexes)
      if (index <= floor) this.replacedIndexes.delete(slot);
    batch.put(this.replacedSlotsKey, encodeReplacedSlots(this.replacedIndexes));
  }

  /** Returns the journal's state for an open scan. No command may have been applied since the scan was opened. */
  openView(): JournalView {
    const { appliedIndex, generation, isEnabled: recording, termStarts } = this;
    // A journal that has recorded nothing is reported as empty, with the applied index as its floor.
    const [chain = this.createChain(noBytes)] = this.chains;
    return {
      position: {
        appliedIndex,
        generation,
        floor: chain.floor,
        recording,
        termStarts: [...termStarts],
      },
      replacedIndexes: new Map(this.replacedIndexes),
      chainKey: encodeChainKey(this.storeKey, chain),
      headIndex: chain.headIndex,
      onDamage: (index) => {
        this.handleMissingRecord(chain, index);
      },
    };
  }
}
