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
const bytesPerTurn = 1024 * 1024;

/** A record of a slot, by the parts of its engine key. */
export interface RecordName extends SlotInstance {
  readonly kind: KeyKind;
  readonly key: Uint8Array;
}

/** One record and its value; not to be changed but through `Overlay.set`. */
export interface Cell {
  readonly value: Uint8Array | undefined;
  /** The value's part of the content sum, if the batch has computed it. */
  readonly sum: number | undefined;
  /** False until it is loaded, and after it was released. */
  readonly isRead: boolean;
}

type OwnCell = { -readonly [K in keyof Cell]: Cell[K] } & {
  readonly name: RecordName;
  readonly engineKey: Uint8Array;
  /** The next cell with the same hash. */
  readonly next: OwnCell | undefined;
  isChanged: boolean;
};

export interface OverlayOptions {
  readonly engine: Engine;
  readonly prefix: Uint8Array;
  readonly nextTurn: () => Promise<void>;
  /** Bytes of old values that `release` leaves. */
  readonly keptBytesMax: number;
}

export class Overlay {
  /** Cells by the hash of their names: engine keys as strings would cost a fifth of the time of a put. */
  private readonly cells = new Map<number, OwnCell>();
  private readonly changed: OwnCell[] = [];
  /** Those that were read since the last `release`. */
  private read: OwnCell[] = [];
  private readBytes = 0;
  private bytesLeft = bytesPerTurn;
  private readonly options: OverlayOptions;

  constructor(options: OverlayOptions) {
    this.options = options;
  }

  /** Reads these records. Others get their turn whenever as much was read as one turn may. */
  async load(names: readonly RecordName[]): Promise<void> {
    let isWhole = false;
    while (!isWhole) {
      if (this.bytesLeft <= 0) {
        await this.options.nextTurn();
        this.bytesLeft = bytesPerTurn;
      }
      isWhole = await this.loadSome(names);
    }
  }

  /** One look at these records, at each once: clients like to write the same ones. False: some are left. */
  async loadSome(names: readonly RecordName[]): Promise<boolean> {
    const cells = this.takeUnread(names);
    if (cells.length === 0) return true;
    const wanted = cells.map(({ engineKey }) => engineKey);
    const values = await this.options.engine.getManyWithinBytes(
      wanted,
      Math.max(1, this.bytesLeft),
    );
    let isWhole = true;
    let n = 0;
    for (const cell of cells) {
      const value = values[n++];
      if (value === null) {
        cell.isRead = false;
        isWhole = false;
        continue;
      }
      cell.value = value;
      this.bytesLeft -= value?.length ?? 0;
      this.readBytes += value?.length ?? 0;
      this.read.push(cell);
    }
    return isWhole;
  }

  /** Lets go of old values that were only read, once they are many: what needs them loads them again. */
  release(): void {
    if (this.readBytes < this.options.keptBytesMax) return;
    for (const cell of this.read) {
      if (cell.isChanged) continue;
      cell.value = undefined;
      cell.isRead = false;
    }
    this.read = [];
    this.readBytes = 0;
  }

  /** Throws for a record that was not loaded: the batch did not say that it needs it. */
  find(name: RecordName): Cell {
    const cell = this.cellOf(name);
    if (!cell.isRead) throw new RangeError('overlay: a key was not loaded before it was read');
    return cell;
  }

  /** `cell`: from `find`. */
  set(cell: Cell, value: Uint8Array | undefined, sum?: number): void {
    // Every cell is one of this class.
    const own = cell as OwnCell;
    if (!own.isChanged) this.changed.push(own);
    own.value = value;
    own.sum = sum;
    own.isRead = true;
    own.isChanged = true;
  }

  /** Writes a record that need not have been loaded. */
  put(name: RecordName, value: Uint8Array): void {
    this.set(this.cellOf(name), value);
  }

  writeTo(batch: EngineBatch): void {
    // RocksDB inserts keys faster in their order.
    this.changed.sort((a, b) => a.name.slot - b.name.slot);
    for (const { engineKey, value } of this.changed) {
      if (value === undefined) batch.delete(engineKey);
      else batch.put(engineKey, value);
    }
  }

  private cellOf(name: RecordName): OwnCell {
    const hash = hashKey(name.key) ^ name.slot;
    const next = this.cells.get(hash);
    for (let cell = next; cell !== undefined; cell = cell.next)
      if (isSame(cell.name, name)) return cell;
    const engineKey = slotKey(this.options.prefix, name, name.kind, name.key);
    const cell = {
      name,
      engineKey,
      next,
      value: undefined,
      sum: undefined,
      isRead: false,
      isChanged: false,
    };
    this.cells.set(hash, cell);
    return cell;
  }

  /** Returns the cells that are to be read, marked as if they were. */
  private takeUnread(names: readonly RecordName[]): readonly OwnCell[] {
    const unread: OwnCell[] = [];
    for (const name of names) {
      const cell = this.cellOf(name);
      if (cell.isRead) continue;
      cell.isRead = true;
      unread.push(cell);
    }
    return unread;
  }
}

function isSame(a: RecordName, b: RecordName): boolean {
  if (a.slot !== b.slot || a.instance !== b.instance || a.kind !== b.kind) return false;
  return a.key === b.key || (a.key.length === b.key.length && hasKeyAt(a.key, 0, b.key));
}
