/**
 * Remembers, for a replica's most recently read prefixes, which hash slots may hold matching keys.
 * Without that, a prefix with ten keys costs one seek in each of 16,384 slots. Scans
 * need this because they return keys slot by slot, and ranges while the key index is incomplete.
 *
 * Invariant: the bit of a slot that has a matching key is set. A bitmap starts full, a reader
 * clears the bits of the slots that it has found to lack the prefix, and inserts and arriving
 * slots set them again. A reader's finding is ignored if the slot has changed since the reader's snapshot.
 */
import { hasKeyAt } from '../../../../storage/index.js';
import { isPin } from '../../../slots/pins.js';
import { SlotTable } from '../../../slots/slot-table.js';
import { slotCount, type Slot } from '../../../slots/slot.js';

export const prefixBitmapsMax = 64;

/** A key that an apply batch added to a slot. */
export interface InsertedKey {
  readonly slot: Slot;
  readonly key: Uint8Array;
}

/** One reader's access to the bitmap of a prefix. */
export interface SlotFilter {
  mayMatch(slot: Slot): boolean;
  /** Reports that a slot had no record with the prefix at some moment after the filter was opened. */
  markEmpty(slot: Slot): void;
}

interface Bitmap {
  readonly prefix: Buffer;
  readonly bits: Uint8Array;
  /**
   * The first call of `narrow` sets this promise. It resolves once the key index has been searched
   * for the prefix, and the result has been applied to `bits`.
   */
  indexLookup?: Promise<void>;
}

export const allSlotsFilter: SlotFilter = { mayMatch: () => true, markEmpty: () => undefined };

export class PrefixBitmaps {
  /** The least recently used bitmap comes first. */
  private bitmaps: readonly Bitmap[] = [];
  /** Counts the calls that may set bits. `changedAt` has its value at each slot's last such call. */
  private changeCount = 0;
  private readonly changedAt = new SlotTable<number>();

  /** Registers the prefix if it is new. Call this before opening the snapshot that will be read. */
  openFilter(prefix: Uint8Array): SlotFilter {
    if (prefix.length === 0) return allSlotsFilter;
    const bitmap = this.useBitmap(prefix);
    const openedAt = this.changeCount;
    const { bits } = bitmap;
    return {
      mayMatch: (slot) => isPin(slot) || hasBit(bits, slot),
      markEmpty: (slot) => {
        const isUnchanged = this.isUnchangedSince(slot, openedAt);
        if (isUnchanged && !isPin(slot) && this.bitmaps.includes(bitmap)) setBit(bits, slot, false);
      },
    };
  }

  /**
   * Restricts a prefix's bitmap to the slots that `findSlots` finds in the key index, and those
   * that change during that lookup. The bitmap stays as it is if `findSlots` returns undefined. The
   * lookup runs once for each bitmap, and later callers wait for it.
   */
  narrow(
    prefix: Uint8Array,
    findSlots: () => Promise<ReadonlySet<number> | undefined>,
  ): Promise<void> {
    const bitmap = this.useBitmap(prefix);
    const startedAt = this.changeCount;
    return (bitmap.indexLookup ??= findSlots().then((slots) => {
      if (slots === undefined || !this.bitmaps.includes(bitmap)) return;
      for (let slot = 0 as Slot; slot < slotCount; slot++)
        if (!slots.has(slot) && this.isUnchangedSince(slot, startedAt))
          setBit(bitmap.bits, slot, false);
    }));
  }

  /** Called when a batch is in the engine, together with publishing its slot states. */
  onInserted(keys: readonly InsertedKey[]): void {
    if (this.bitmaps.length === 0) return;
    for (const { slot, key } of keys)
      for (const { prefix, bits } of this.bitmaps)
        if (key.length >= prefix.length && hasKeyAt(key, 0, prefix)) this.markChanged(bits, slot);
  }

  /** Called when a slot may have gained keys in bulk, as by a migration. */
  onSlotReplaced(slot: Slot): void {
    for (const { bits } of this.bitmaps) this.markChanged(bits, slot);
  }

  clear(): void {
    this.dropOldest(this.bitmaps.length);
  }

  /** Finds or creates the bitmap of a prefix, and makes it the most recently used one. */
  private useBitmap(prefix: Uint8Array): Bitmap {
    const bitmap = this.bitmaps.find((each) => each.prefix.equals(prefix)) ?? {
      prefix: Buffer.from(prefix),
      bits: new Uint8Array(slotCount / 8).fill(0xff),
    };
    this.bitmaps = [...this.bitmaps.filter((each) => each !== bitmap), bitmap];
    if (this.bitmaps.length > prefixBitmapsMax) this.dropOldest(1);
    return bitmap;
  }

  private isUnchangedSince(slot: Slot, changeCount: number): boolean {
    return (this.changedAt.get(slot) ?? 0) <= changeCount;
  }

  private markChanged(bits: Uint8Array, slot: Slot): void {
    if (isPin(slot)) return;
    setBit(bits, slot, true);
    this.changedAt.set(slot, ++this.changeCount);
  }

  private dropOldest(count: number): void {
    // A running scan may still consult these bitmaps, which inserts no longer update.
    for (const { bits } of this.bitmaps.slice(0, count)) bits.fill(0xff);
    this.bitmaps = this.bitmaps.slice(count);
  }
}

function hasBit(bits: Uint8Array, slot: Slot): boolean {
  return ((bits[slot >> 3] ?? 0) & (1 << (slot & 7))) !== 0;
}

function setBit(bits: Uint8Array, slot: Slot, value: boolean): void {
  const [byte, mask] = [bits[slot >> 3] ?? 0, 1 << (slot & 7)];
  bits[slot >> 3] = value ? byte | mask : byte & ~mask;
}
