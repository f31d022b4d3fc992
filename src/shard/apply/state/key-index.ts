/**
 * The key index is a secondary index that lists a replica's keys in key order. Values are stored slot
 * by slot, so a range would otherwise need a seek in each of 16,384 slots. An entry is an empty record
 * that names a key and its slot. The index is derived data of one replica: it is not part of Raft
 * snapshots, state hashes or backups, and no result of `apply` depends on it.
 *
 * Invariant: once the index is complete, every stored value has an entry, whether its slot is served
 * or not (D374). The index may also have stale entries, whose values are gone, and readers skip those.
 * For example, a migration drops a slot with one range delete, and a later sweep removes its entries.
 *
 * This class updates the index during `apply`, and keeps its state in a replica marker. The background
 * work that builds and sweeps the index is in `shard/indexing/`.
 */
import {
  encodeIndexEntry,
  keyIndexRange,
  replicaMarkerKey,
  type Engine,
  type EngineBatch,
  type KeyRange,
} from '../../../../storage/index.js';
import { ByteReader, ByteWriter, noBytes } from '../../../bytes.js';
import type { Slot } from '../../../slots/slot.js';
import { iterateSlots, slotsToSpans } from '../../../slots/slot-spans.js';
import { decodeSlotSpans, encodeSlotSpans } from '../codecs/command-codec.js';

/**
 * An `absent` index has no entries. While it is `building`, `apply` maintains it, but older keys may
 * be missing. Readers use only a `complete` index.
 */
export type KeyIndexPhase = 'absent' | 'building' | 'complete';

/** The marker holds version u8, a flag u8 for `complete`, and the spans of the slots to sweep. */
const markerVersion = 1;

export class KeyIndex {
  /** The engine keys of all entries. */
  readonly range: KeyRange;
  phase: KeyIndexPhase = 'absent';
  /** The slots that may have stale entries, and wait for the next sweep. */
  private staleSlots = new Set<Slot>();
  /** The slots whose stale entries the running sweep removes. */
  private sweptSlots: ReadonlySet<Slot> = new Set();
  private isMarkerOutdated = false;
  private readonly prefix: Uint8Array;
  private readonly markerKey: Uint8Array;

  /** `prefix` is the prefix of all engine keys of the replica. */
  constructor(prefix: Uint8Array) {
    this.prefix = prefix;
    this.range = keyIndexRange(prefix);
    this.markerKey = replicaMarkerKey(prefix, 'index');
  }

  get hasStaleEntries(): boolean {
    return this.staleSlots.size + this.sweptSlots.size > 0;
  }

  async load(engine: Engine): Promise<void> {
    const [marker] = await engine.getMany([this.markerKey]);
    this.forgetStaleSlots();
    this.phase = 'absent';
    if (marker === undefined) return;
    const reader = new ByteReader(marker);
    const version = reader.u8();
    if (version !== markerVersion) throw new RangeError(`key index of version ${version}`);
    this.phase = reader.u8() === 1 ? 'complete' : 'building';
    this.staleSlots = new Set(iterateSlots(decodeSlotSpans(reader)));
  }

  addEntry(batch: EngineBatch, slot: Slot, key: Uint8Array): void {
    if (this.phase !== 'absent') batch.put(encodeIndexEntry(this.prefix, slot, key), noBytes);
  }

  removeEntry(batch: EngineBatch, slot: Slot, key: Uint8Array): void {
    if (this.phase !== 'absent') batch.delete(encodeIndexEntry(this.prefix, slot, key));
  }

  /** Called when a range delete removes the values of a slot, but not their entries. */
  markStale(slot: Slot): void {
    if (this.phase === 'absent') return;
    this.staleSlots.add(slot);
    this.isMarkerOutdated = true;
  }

  /** Called when the index is known to have no stale entry. */
  forgetStaleSlots(): void {
    this.isMarkerOutdated ||= this.hasStaleEntries;
    [this.staleSlots, this.sweptSlots] = [new Set(), new Set()];
  }

  /** Returns the slots to sweep. One that is marked as stale again gets another sweep. */
  beginSweep(): ReadonlySet<Slot> {
    this.sweptSlots = new Set([...this.sweptSlots, ...this.staleSlots]);
    this.staleSlots = new Set();
    return this.sweptSlots;
  }

  finishSweep(batch: EngineBatch): void {
    this.sweptSlots = new Set();
    this.writeMarker(batch);
  }

  /** Must be called between two apply batches, and `batch` must be written before the next one. */
  enterPhase(batch: EngineBatch, phase: KeyIndexPhase): void {
    this.phase = phase;
    this.writeMarker(batch);
  }

  /** Adds the marker to an apply batch, if that batch has changed the slots to sweep. */
  writeTo(batch: EngineBatch): void {
    if (this.isMarkerOutdated) this.writeMarker(batch);
  }

  private writeMarker(batch: EngineBatch): void {
    this.isMarkerOutdated = false;
    if (this.phase === 'absent') {
      batch.delete(this.markerKey);
      return;
    }
    const writer = new ByteWriter();
    writer.u8(markerVersion);
    writer.u8(Number(this.phase === 'complete'));
    const slots = [...new Set([...this.sweptSlots, ...this.staleSlots])];
    encodeSlotSpans(writer, slotsToSpans(slots.sort((a, b) => a - b)));
    batch.put(this.markerKey, writer.finish());
  }
}
