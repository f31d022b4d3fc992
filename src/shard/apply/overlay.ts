/**
 * The engine as one apply batch sees it: everything it needs read before it is asked for, its own writes
 * on top, and each changed key written once at the end.
 */
import {
  hasKeyAt,
  hashKey,
  slotKey,
  type Engine,
  type EngineBatch,
  type KeyKind,
  type SlotInstance,
} from '../../../storage/index.js';

/**
 * Bytes of values read in one turn of the event loop. Reading 1 MiB and taking its sum costs 1 to 5 ms;
 * the thousand keys of a portion may hold a GiB.
 */
const bytesPerTick = 1024 * 1024;

/** A record of a slot, by the parts of its engine key. */
export interface RecordId extends SlotInstance {
  readonly kind: KeyKind;
  readonly key: Uint8Array;
}

/** One record and its value; not to be changed but through `Overlay.set`. */
export interface CachedRecord {
  readonly value: Uint8Array | undefined;
  /** The value's part of the content sum, if the batch has computed it. */
  readonly checksum: number | undefined;
  /** False until it is loaded, and after it was released. */
  readonly isLoaded: boolean;
}

type MutableRecord = { -readonly [K in keyof CachedRecord]: CachedRecord[K] } & {
  readonly name: RecordId;
  readonly engineKey: Uint8Array;
  /** The next cell with the same hash. */
  readonly next: MutableRecord | undefined;
  isChanged: boolean;
};

export interface OverlayOptions {
  readonly engine: Engine;
  readonly prefix: Uint8Array;
  readonly nextTick: () => Promise<void>;
  /** Bytes of old values that `release` leaves. */
  readonly keptBytesMax: number;
}

export class Overlay {
  /** Cells by the hash of their names: engine keys as strings would cost a fifth of the time of a put. */
  private readonly records = new Map<number, MutableRecord>();
  private readonly changed: MutableRecord[] = [];
  /** Those that were read since the last `release`. */
  private read: MutableRecord[] = [];
  private readBytes = 0;
  private bytesLeft = bytesPerTick;
  private readonly options: OverlayOptions;

  constructor(options: OverlayOptions) {
    this.options = options;
  }

  /** Reads these records. Others get their turn whenever as much was read as one turn may. */
  async load(names: readonly RecordId[]): Promise<void> {
    let isComplete = false;
    while (!isComplete) {
      if (this.bytesLeft <= 0) {
        await this.options.nextTick();
        this.bytesLeft = bytesPerTick;
      }
      isComplete = await this.loadSome(names);
    }
  }

  /** One look at these records, at each once: clients like to write the same ones. False: some are left. */
  async loadSome(names: readonly RecordId[]): Promise<boolean> {
    const records = this.claimUnloaded(names);
    if (records.length === 0) return true;
    const wanted = records.map(({ engineKey }) => engineKey);
    const values = await this.options.engine.getManyWithinBytes(
      wanted,
      Math.max(1, this.bytesLeft),
    );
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
      this.bytesLeft -= value?.length ?? 0;
      this.readBytes += value?.length ?? 0;
      this.read.push(record);
    }
    return isComplete;
  }

  /** Lets go of old values that were only read, once they are many: what needs them loads them again. */
  evictClean(): void {
    if (this.readBytes < this.options.keptBytesMax) return;
    for (const record of this.read) {
      if (record.isChanged) continue;
      record.value = undefined;
      record.isLoaded = false;
    }
    this.read = [];
    this.readBytes = 0;
  }

  /** Throws for a record that was not loaded: the batch did not say that it needs it. */
  find(name: RecordId): CachedRecord {
    const record = this.getOrCreateRecord(name);
    if (!record.isLoaded) throw new RangeError('overlay: a key was not loaded before it was read');
    return record;
  }

  /** `cell`: from `find`. */
  set(record: CachedRecord, value: Uint8Array | undefined, checksum?: number): void {
    // Every cell is one of this class.
    const own = record as MutableRecord;
    if (!own.isChanged) this.changed.push(own);
    own.value = value;
    own.checksum = checksum;
    own.isLoaded = true;
    own.isChanged = true;
  }

  /** Writes a record that need not have been loaded. */
  put(name: RecordId, value: Uint8Array): void {
    this.set(this.getOrCreateRecord(name), value);
  }

  writeTo(batch: EngineBatch): void {
    // RocksDB inserts keys faster in their order.
    this.changed.sort((a, b) => a.name.slot - b.name.slot);
    for (const { engineKey, value } of this.changed) {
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
      checksum: undefined,
      isLoaded: false,
      isChanged: false,
    };
    this.records.set(hash, record);
    return record;
  }

  /** Returns the cells that are to be read, marked as if they were. */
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
