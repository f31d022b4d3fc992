/**
 * Reads and writes values during apply, and keeps their dependent records consistent. For example,
 * overwriting a large hash removes its expiry entry and marks its elements as garbage.
 */
import { KeyKind } from '../../../storage/index.js';
import type { Slot } from '../../slots/slot.js';
import { toMapKey } from '../values/packed.js';
import { collectionIdBytes, encodeGarbageMarker } from '../values/element-codec.js';
import { buildGarbageExpiry, buildKeyExpiry } from './expiry-index.js';
import type { Mutation } from './optimistic-commit.js';
import {
  getCollectionId,
  decodeValue,
  encodeValue,
  isStringWithoutExpiry,
  type StoredValue,
} from './value-codec.js';
import type { WorkingState } from './working-state.js';

export class StoredValues {
  private readonly state: WorkingState;

  constructor(state: WorkingState) {
    this.state = state;
  }

  allocateChangeNumber(slot: Slot): number {
    return this.state.nextChange(slot);
  }

  getChangeNumber(slot: Slot): number {
    return this.state.slot(slot).change;
  }

  /** Returns the value of a key, or undefined if the key is absent or expired. */
  read(slot: Slot, key: Uint8Array): StoredValue | undefined {
    const value = this.readIncludingExpired(slot, key);
    return value === undefined || isExpired(value, this.state.logTimeMs) ? undefined : value;
  }

  readIncludingExpired(slot: Slot, key: Uint8Array): StoredValue | undefined {
    const stored = this.state.get(slot, KeyKind.value, key);
    return stored === undefined ? undefined : decodeValue(stored);
  }

  writeValue(
    slot: Slot,
    key: Uint8Array,
    value: Omit<StoredValue, 'expiresAtMs'> & { readonly ttlMs: number },
  ): void {
    const { revision, ordinal, bytes, ttlMs } = value;
    // Clamp the expiry: a number that cannot be decoded again would stop every replica.
    const expiresAtMs =
      ttlMs === 0 ? 0 : Math.min(this.state.logTimeMs + ttlMs, Number.MAX_SAFE_INTEGER);
    this.storeValue(slot, key, { revision, ordinal, bytes, expiresAtMs });
  }

  /**
   * Stores a value. The elements of the old value are kept if its id is in `liveCollections`, the
   * collections that still exist after the write (as with RENAME).
   */
  storeValue(
    slot: Slot,
    key: Uint8Array,
    value: StoredValue,
    liveCollections = noCollectionIds,
  ): void {
    const collectionId = getCollectionId(value);
    this.releaseOldValue(
      slot,
      key,
      collectionId === undefined
        ? liveCollections
        : new Set([...liveCollections, toMapKey(collectionId)]),
    );
    this.state.put(slot, KeyKind.value, key, encodeValue(value));
    const due = buildKeyExpiry(key, value);
    if (due !== undefined) this.state.scheduleExpiry(slot, due);
  }

  removeValue(slot: Slot, key: Uint8Array, liveCollections = noCollectionIds): void {
    this.releaseOldValue(slot, key, liveCollections);
    this.state.remove(slot, KeyKind.value, key);
  }

  /** Removes the old value's expiry entry and releases its elements, even if it has expired. */
  private releaseOldValue(slot: Slot, key: Uint8Array, liveCollections: CollectionIds): void {
    const stored = this.state.get(slot, KeyKind.value, key);
    if (stored === undefined || isStringWithoutExpiry(stored)) return;
    const old = decodeValue(stored);
    const due = buildKeyExpiry(key, old);
    if (due !== undefined) this.state.unscheduleExpiry(slot, due);
    this.markElementsAsGarbage(slot, key, old, liveCollections);
  }

  /** Schedules a collection's elements for incremental removal, since there may be millions. */
  markElementsAsGarbage(
    slot: Slot,
    key: Uint8Array,
    old: StoredValue,
    liveCollections = noCollectionIds,
  ): void {
    const collectionId = getCollectionId(old);
    if (collectionId === undefined || liveCollections.has(toMapKey(collectionId))) return;
    if (old.type === 'stream') this.state.droppedStreams.push(key);
    const garbage = { change: this.getChangeNumber(slot), dueMs: this.state.logTimeMs };
    this.state.add(slot, KeyKind.garbage, collectionId, encodeGarbageMarker(garbage));
    this.state.scheduleExpiry(slot, buildGarbageExpiry(collectionId, garbage));
  }
}

/** A set of ids of expanded collections (one record per element), as map keys. */
export type CollectionIds = ReadonlySet<string>;
const noCollectionIds: CollectionIds = new Set();

export function listCollectionIds(writeSet: readonly Mutation[]): CollectionIds {
  const collectionIds = new Set<string>();
  for (const mutation of writeSet)
    if (mutation.kind === 'store' && mutation.isExpanded === true)
      collectionIds.add(toMapKey(mutation.value.subarray(0, collectionIdBytes)));
  return collectionIds;
}

export function isExpired(value: { readonly expiresAtMs: number }, logTimeMs: number): boolean {
  return value.expiresAtMs > 0 && value.expiresAtMs <= logTimeMs;
}
