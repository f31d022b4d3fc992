/**
 * A write-back cache over the engine for one apply batch. Records are loaded before they are read,
 * reads see the batch's own writes, and each changed key is written once at the end. For example,
 * 100 increments of one key cost one engine read and one engine write.
 */
import {
  hasKeyAt,
  hashKey,
  slotKey,
  type Engine,
  type EngineBatch,
  type KeyKind,
  type SlotInstance,
} from '../../../../storage/index.js';
import type { SessionRecord, StoredValue } from '../codecs/value-codec.js';

/**
 * The bytes of values read per event-loop tick. Reading and checksumming 1 MiB takes 1 to 5 ms, and
 * a thousand keys may hold a GiB.
 */
const bytesPerTick = 1024 * 1024;
/** The number of keys processed per event-loop tick, which takes about 10 ms. */
export const keysPerTick = 2000;

/** Identifies a record by the components of its engine key. */
export interface RecordId extends SlotInstance {
  readonly kind: KeyKind;
  readonly key: Uint8Array;
}

/** A record in the overlay. Change its value only through `Overlay.set`. */
export interface CachedRecord {
  readonly value: Uint8Array | undefined;
  /** The record's contribution to the slot checksum, if this batch has computed it. */
  readonly checksum: number | undefined;
  /** The decoded form of a value record, once a reader has needed it. */
  decoded: StoredValue | undefined;
  /** The decoded form of a session record, once a write has needed it. */
  session: SessionRecord | undefined;
  /** False before the record is loaded and after it is evicted. */
  readonly isLoaded: boolean;
}

type MutableRecord = { -readonly [K in keyof CachedRecord]: CachedRecord[K] } & {
  readonly name: RecordId;
  readonly engineKey: Uint8Array;
  /** The next record in the same hash bucket. */
  readonly next: MutableRecord | undefined;
  isChanged: boolean;
};

export interface OverlayOptions {
  readonly engine: Engine;
  /** The prefix of all engine keys of this replica. */
  readonly prefix: Uint8Array;
  /** Yields to the event loop. */
  readonly nextTick: () => Promise<void>;
  /** `evictClean` evicts nothing until this many bytes have been read. */
  readonly keptBytesMax: number;
  /** Names the records that need no loading, because the engine cannot have them. */
  readonly plan: { isKnownAbsent(name: Pick<RecordId, 'slot' | 'kind'>): boolean };
}

export class Overlay {
  /** Records by the hash of their id. String keys would cost a fifth of the time of a put. */
  private readonly records = new Map<number, MutableRecord>();
  private readonly dirtyRecords: MutableRecord[] = [];
  /** The records read since the last eviction. */
  private readSinceEviction: MutableRecord[] = [];
  private bytesSinceEviction = 0;
  private bytesLeftInTick = bytesPerTick;
  private keysLeftInTick = keysPerTick;
  private readonly options: OverlayOptions;

  constructor(options: OverlayOptions) {
    this.options = options;
  }

  /**
   * Loads all given records. It yields to the event loop after every `bytesPerTick` bytes, and
   * after every `keysPerTick` keys, because absent records have no bytes.
   */
  async load(names: readonly RecordId[]): Promise<void> {
    for (let at = 0; at < names.length;) {
      if (this.bytesLeftInTick <= 0 || this.keysLeftInTick <= 0) await this.startNextTick();
      const some = names.slice(at, at + this.keysLeftInTick);
      if (!(await this.loadWithinBudget(some))) continue;
      this.keysLeftInTick -= some.length;
      at += some.length;
    }
  }

  /**
   * Like `load`, but returns false as soon as the records are likely to exceed `keptBytesMax`.
   * Loading many records at once lets the engine read them from a slow disk in parallel.
   */
  async loadIfTheyFit(names: readonly RecordId[]): Promise<boolean> {
    while (!(await this.loadWithinBudget(names))) {
      const unloaded = names.filter((name) => !this.getOrCreateRecord(name).isLoaded).length;
      const averageBytes = this.bytesSinceEviction / this.readSinceEviction.length;
      if (this.bytesSinceEviction + unloaded * averageBytes >= this.options.keptBytesMax)
        return false;
      await this.startNextTick();
    }
    return true;
  }

  /** Reads records in the next event-loop tick without keeping them, because they may be many. */
  async readUncached(names: readonly RecordId[]): Promise<readonly (Uint8Array | undefined)[]> {
    await this.startNextTick();
    const records = names.map((name) => this.getOrCreateRecord(name));
    const keys = records.map(({ engineKey }) => engineKey);
    const stored = await this.options.engine.getMany(keys);
    return records.map(({ isLoaded, value }, n) => (isLoaded ? value : stored[n]));
  }

  private async startNextTick(): Promise<void> {
    await this.options.nextTick();
    this.bytesLeftInTick = bytesPerTick;
    this.keysLeftInTick = keysPerTick;
  }

  /**
   * Loads records with one engine read, skipping duplicates. Returns false if the byte budget ran
   * out before all were loaded.
   */
  private async loadWithinBudget(names: readonly RecordId[]): Promise<boolean> {
    const records = this.claimUnloaded(names);
    if (records.length === 0) return true;
    const wanted = records.map(({ engineKey }) => engineKey);
    const bytesMax = Math.max(1, this.bytesLeftInTick);
    // The read is urgent: behind a backlog of client reads, a leader would count as hung.
    const values = await this.options.engine.getManyWithinBytes(wanted, bytesMax, true);
    let isComplete = true;
    let n = 0;
    for (const record of records) {
      const value = values[n++];
      if (value === null) {
        record.isLoaded = false;
        isComplete = false;
        continue;
      }
      record.value = value;
      this.bytesLeftInTick -= value?.length ?? 0;
      this.bytesSinceEviction += value?.length ?? 0;
      this.readSinceEviction.push(record);
    }
    return isComplete;
  }

  /**
   * Evicts unmodified records once they reach `keptBytesMax`. They must be loaded again for use.
   */
  evictClean(): void {
    if (this.bytesSinceEviction < this.options.keptBytesMax) return;
    this.evictAllClean();
  }

  /** Evicts all unmodified records. Called when the engine has changed during the batch. */
  evictAllClean(): void {
    for (const record of this.readSinceEviction) {
      if (record.isChanged) continue;
      record.value = undefined;
      record.decoded = undefined;
      record.session = undefined;
      record.isLoaded = false;
    }
    this.readSinceEviction = [];
    this.bytesSinceEviction = 0;
  }

  /** Returns a loaded record. Throws if the batch did not load it first. */
  find(name: RecordId): CachedRecord {
    const record = this.getOrCreateRecord(name);
    record.isLoaded ||= this.options.plan.isKnownAbsent(name);
    if (!record.isLoaded) throw new RangeError('overlay: a key was not loaded before it was read');
    return record;
  }

  /** Sets the value of a record returned by `find`. An undefined value deletes the record. */
  set(record: CachedRecord, value: Uint8Array | undefined, checksum?: number): void {
    // The cast is safe because this class creates every CachedRecord.
    const own = record as MutableRecord;
    if (!own.isChanged) this.dirtyRecords.push(own);
    own.value = value;
    own.decoded = undefined;
    own.session = undefined;
    own.checksum = checksum;
    own.isLoaded = true;
    own.isChanged = true;
  }

  /** Writes a record without loading its old value. */
  put(name: RecordId, value: Uint8Array): void {
    this.set(this.getOrCreateRecord(name), value);
  }

  writeTo(batch: EngineBatch): void {
    for (const { engineKey, value } of this.dirtyRecords) {
      if (value === undefined) batch.delete(engineKey);
      else batch.put(engineKey, value);
    }
  }

  private getOrCreateRecord(name: RecordId): MutableRecord {
    const hash = hashKey(name.key) ^ name.slot;
    const next = this.records.get(hash);
    for (let record = next; record !== undefined; record = record.next)
      if (isSameRecordId(record.name, name)) return record;
    const engineKey = slotKey(this.options.prefix, name, name.kind, name.key);
    const record = {
      name,
      engineKey,
      next,
      value: undefined,
      decoded: undefined,
      session: undefined,
      checksum: undefined,
      isLoaded: false,
      isChanged: false,
    };
    this.records.set(hash, record);
    return record;
  }

  /** Returns the records that still need loading, and marks them as loaded to skip duplicates. */
  private claimUnloaded(names: readonly RecordId[]): readonly MutableRecord[] {
    const unread: MutableRecord[] = [];
    for (const name of names) {
      const record = this.getOrCreateRecord(name);
      if (record.isLoaded) continue;
      record.isLoaded = true;
      unread.push(record);
    }
    return unread;
  }
}

function isSameRecordId(a: RecordId, b: RecordId): boolean {
  if (a.slot !== b.slot || a.instance !== b.instance || a.kind !== b.kind) return false;
  return a.key === b.key || (a.key.length === b.key.length && hasKeyAt(a.key, 0, b.key));
}
