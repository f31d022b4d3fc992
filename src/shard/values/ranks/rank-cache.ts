/**
 * The rank cache keeps landmarks for the large sorted sets whose ranks a replica was asked for; see
 * rank-search.ts. It lives only in memory, so migrations and backups know nothing of it.
 *
 * Invariant: a table has seen every change of its score index since it was created. Flushes,
 * imports and snapshot installs write to the engine directly, so they drop the tables of their slots.
 */
import { asBuffer, MiB, toMapKey } from '../../../runtime/bytes.js';
import type { Slot } from '../../../slots/slot.js';
import { collectionIdBytes } from '../element-codec.js';
import { LaterChanges, type CountDelta } from './change-log.js';
import { LandmarkTable } from './landmark-table.js';
import { rankPageLength, type KnownLandmarks } from './rank-search.js';

/**
 * Sets with fewer members are not cached, because a search reads at most two pages from each end.
 */
export const cachedSetSizeMin = 4 * rankPageLength;

/** Limits the rank caches of all replicas on a node, by evicting the least recently searched tables. */
export class RankMemory {
  bytes = 0;
  private readonly bytesMax: number;
  /** Maps each table to the function that evicts it. The least recently searched table comes first. */
  private readonly tables = new Map<LandmarkTable, () => void>();

  constructor(bytesMax = 16 * MiB) {
    this.bytesMax = bytesMax;
  }

  /** Registers a table, or marks it as the most recently searched one. */
  touch(table: LandmarkTable, onEvicted: () => void): void {
    const isNew = !this.tables.delete(table);
    this.tables.set(table, onEvicted);
    if (isNew) this.charge(table.bytes);
  }

  /** Counts the growth of a table, and evicts tables while the limit is exceeded. */
  charge(bytes: number): void {
    this.bytes += bytes;
    if (this.bytes <= this.bytesMax) return;
    for (const table of this.tables.keys()) {
      this.evict(table);
      if (this.bytes <= this.bytesMax) return;
    }
  }

  evict(table: LandmarkTable): void {
    this.tables.get(table)?.();
    if (this.tables.delete(table)) this.bytes -= table.bytes;
  }
}

/** Describes a sorted set as a snapshot shows it. */
export interface RankedSet {
  readonly collectionId: Uint8Array;
  readonly size: number;
  /**
   * The revision of the set's key. It may be 0 if the caller knows that the snapshot has no change
   * after the one that it passed to `openView`.
   */
  readonly revision: number;
}

/** Returns the landmarks of a set in one snapshot, or undefined if the set is too small to have any. */
export type LandmarkOpener = (set: RankedSet) => KnownLandmarks | undefined;

interface SlotTables {
  /** The number of the slot's latest change to any score index. It may not be in the engine yet. */
  lastChange: number;
  /** The tables by collection id. Most slots never have one. */
  tables?: Map<string, LandmarkTable>;
}

export class RankCache {
  private readonly memory: RankMemory;
  private readonly slots = new Map<Slot, SlotTables>();

  constructor(memory = new RankMemory()) {
    this.memory = memory;
  }

  /** Called by `apply` for each key that it adds to or removes from a score index. */
  recordChange(slot: Slot, change: number, scoreKey: Uint8Array, delta: CountDelta): void {
    const state = this.getSlot(slot);
    state.lastChange = change;
    const key = asBuffer(scoreKey);
    const table = state.tables?.get(key.toString('latin1', 0, collectionIdBytes));
    if (table === undefined) return;
    const { bytes } = table;
    table.recordChange(change, key.subarray(collectionIdBytes), delta);
    this.memory.charge(table.bytes - bytes);
  }

  /**
   * Gives an engine snapshot access to the cache. Call this together with `openSnapshot`, and pass the
   * slot's published change number.
   */
  openView(slot: Slot, publishedChange: number): LandmarkOpener {
    const state = this.getSlot(slot);
    return (set) => {
      if (set.size < cachedSetSizeMin) return undefined;
      // A batch reaches the engine before its change numbers are published. If the snapshot has such
      // a write to this set, the key's revision is the number of that change.
      const change = Math.max(publishedChange, set.revision);
      let later: LaterChanges | undefined;
      const useTable = <T>(
        use: (table: LandmarkTable, later: LaterChanges) => T,
      ): T | undefined => {
        const table = this.slots.get(slot) === state ? this.openTable(state, set) : undefined;
        if (table === undefined) return undefined;
        // The table may have been evicted and created again since the previous call.
        if (later?.log !== table.log) later = new LaterChanges(table.log, change);
        const { bytes } = table;
        const result = use(table, later);
        this.memory.charge(table.bytes - bytes);
        return result;
      };
      return {
        findNear: (target) => useTable((table, changes) => table.findNear(target, changes)) ?? [],
        add: (landmark) => useTable((table, changes) => table.add(landmark, changes)),
      };
    };
  }

  /**
   * Drops the tables of a slot. Views that are already open find no landmarks afterwards. Call this
   * only between apply batches.
   */
  dropSlot(slot: Slot): void {
    for (const table of this.slots.get(slot)?.tables?.values() ?? []) this.memory.evict(table);
    this.slots.delete(slot);
  }

  clear(): void {
    for (const slot of this.slots.keys()) this.dropSlot(slot);
  }

  private getSlot(slot: Slot): SlotTables {
    let state = this.slots.get(slot);
    if (state === undefined) this.slots.set(slot, (state = { lastChange: 0 }));
    return state;
  }

  /** Finds or creates the table of a set. Returns undefined if there is no memory for it. */
  private openTable(state: SlotTables, set: RankedSet): LandmarkTable | undefined {
    const tables = (state.tables ??= new Map<string, LandmarkTable>());
    const name = toMapKey(set.collectionId);
    const table = tables.get(name) ?? new LandmarkTable(state.lastChange);
    table.setSize = set.size;
    tables.set(name, table);
    this.memory.touch(table, () => tables.delete(name));
    return tables.get(name);
  }
}
