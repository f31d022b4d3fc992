/**
 * The key index is a secondary index that lists a replica's keys in key order. Values are stored slot
 * by slot, so a range would otherwise need a seek in each of 16,384 slots. An entry is an empty record
 * that names a key and its slot instance. The index is derived data of one replica: it is not part of
 * Raft snapshots, state hashes or backups, and no result of `apply` depends on it.
 *
 * Invariant: once the index is complete, every stored value has an entry, whether its slot is served
 * or not. The index may also have stale entries, whose values are gone, and readers skip those.
 * For example, a migration drops a slot with one range delete, and a later sweep removes its entries.
 *
 * This class updates the index during `apply`, and keeps its state in a replica marker. The background
 * work that builds and sweeps the index is in `shard/indexing/`.
 */
import {
  encodeIndexEntry,
  keyIndexPrefix,
  keyIndexRange,
  replicaMarkerKey,
  type Engine,
  type EngineBatch,
  type KeyRange,
  type SlotInstance,
} from '../../../../storage/index.js';
import { ByteReader, ByteWriter, noBytes } from '../../../runtime/bytes.js';

/**
 * Nothing maintains an `absent` index. While it is `building`, `apply` maintains it, but older keys may
 * be missing. Readers use only a `complete` index.
 */
export type KeyIndexPhase = 'absent' | 'building' | 'complete';

/** The marker holds version u8, generation u32, and one byte each for "complete" and "needs a sweep". */
const markerVersion = 1;

export class KeyIndex {
  phase: KeyIndexPhase = 'absent';
  /**
   * Counts how often the index has been reset. Each generation has its own range of engine keys, so
   * readers need not skip the tombstones of earlier ones.
   */
  generation = 0;
  /** The engine keys of this generation's entries start with these bytes. */
  prefix: Uint8Array;
  /** This range contains the entries of all generations. */
  readonly range: KeyRange;
  /** While a step of the build runs, `apply` adds each entry that it removes to this list. */
  removedEntries: Uint8Array[] | undefined;
  /**
   * Tracks the removal of stale entries. If a slot is dropped while a sweep is `running`, the state
   * returns to `due`, because the sweep may have passed that slot's entries.
   */
  private sweep: 'none' | 'due' | 'running' = 'none';
  private readonly replica: Uint8Array;
  private readonly markerKey: Uint8Array;

  /** `replica` is the prefix of all engine keys of the replica. */
  constructor(replica: Uint8Array) {
    this.replica = replica;
    this.prefix = keyIndexPrefix(replica, 0);
    this.range = keyIndexRange(keyIndexPrefix(replica));
    this.markerKey = replicaMarkerKey(replica, 'index');
  }

  get hasStaleEntries(): boolean {
    return this.sweep !== 'none';
  }

  async load(engine: Engine): Promise<void> {
    const [marker] = await engine.getMany([this.markerKey]);
    [this.phase, this.sweep] = ['absent', 'none'];
    if (marker === undefined) return;
    const reader = new ByteReader(marker);
    const version = reader.u8();
    if (version !== markerVersion) throw new RangeError(`key index of version ${version}`);
    this.setGeneration(reader.u32());
    this.phase = reader.u8() === 1 ? 'complete' : 'building';
    this.sweep = reader.u8() === 1 ? 'due' : 'none';
  }

  addEntry(batch: EngineBatch, slot: SlotInstance, key: Uint8Array): void {
    if (this.phase !== 'absent') batch.put(encodeIndexEntry(this.prefix, slot, key), noBytes);
  }

  removeEntry(batch: EngineBatch, slot: SlotInstance, key: Uint8Array): void {
    if (this.phase === 'absent') return;
    const entry = encodeIndexEntry(this.prefix, slot, key);
    batch.delete(entry);
    this.removedEntries?.push(entry);
  }

  /** Called when a batch drops a slot instance, which removes its values but not their entries. */
  requestSweep(batch: EngineBatch): void {
    if (this.phase === 'absent' || this.sweep === 'due') return;
    this.sweep = 'due';
    this.writeMarker(batch);
  }

  beginSweep(): void {
    this.sweep = 'running';
  }

  finishSweep(batch: EngineBatch): void {
    if (this.sweep === 'running') this.sweep = 'none';
    this.writeMarker(batch);
  }

  /**
   * Changes the phase, and stores it in `batch`. The caller must write `batch` before another log
   * entry is applied.
   */
  enterPhase(batch: EngineBatch, phase: KeyIndexPhase): void {
    this.phase = phase;
    this.writeMarker(batch);
  }

  /** Begins a generation without entries. The caller must write `batch`, and then delete `range`. */
  restart(batch: EngineBatch, phase: KeyIndexPhase): void {
    this.setGeneration((this.generation + 1) >>> 0);
    this.sweep = 'none';
    this.enterPhase(batch, phase);
  }

  private setGeneration(generation: number): void {
    this.generation = generation;
    this.prefix = keyIndexPrefix(this.replica, generation);
  }

  private writeMarker(batch: EngineBatch): void {
    if (this.phase === 'absent') {
      batch.delete(this.markerKey);
      return;
    }
    const writer = new ByteWriter();
    writer.u8(markerVersion);
    writer.u32(this.generation);
    writer.u8(Number(this.phase === 'complete'));
    writer.u8(Number(this.hasStaleEntries));
    batch.put(this.markerKey, writer.finish());
  }
}
