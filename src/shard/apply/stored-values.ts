/** Values as a batch of commands reads and writes them, with all that hangs on them: expiry index, elements. */
import { KeyKind } from '../../../storage/index.js';
import type { Slot } from '../../slots/slot.js';
import { toMapKey } from '../values/packed.js';
import { collectionIdBytes, encodeGarbage } from '../values/element-codec.js';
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

  nextChange(slot: Slot): number {
    return this.state.nextChange(slot);
  }

  currentChange(slot: Slot): number {
    return this.state.slot(slot).change;
  }

  /** What stands behind a key; expired values are as good as gone. */
  read(slot: Slot, key: Uint8Array): StoredValue | undefined {
    const value = this.readStored(slot, key);
    return value === undefined || isExpired(value, this.state.logTimeMs) ? undefined : value;
  }

  readStored(slot: Slot, key: Uint8Array): StoredValue | undefined {
    const stored = this.state.get(slot, KeyKind.value, key);
    return stored === undefined ? undefined : decodeValue(stored);
  }

  writeValue(
    slot: Slot,
    key: Uint8Array,
    value: Omit<StoredValue, 'expiresAtMs'> & { readonly ttlMs: number },
  ): void {
    const { revision, ordinal, bytes, ttlMs } = value;
    // Bounded: what is written must be readable again, or the entry stops every replica.
    const expiresAtMs =
      ttlMs === 0 ? 0 : Math.min(this.state.logTimeMs + ttlMs, Number.MAX_SAFE_INTEGER);
    this.storeValue(slot, key, { revision, ordinal, bytes, expiresAtMs });
  }

  /** `living`: collections that are still there afterwards, perhaps under another key. */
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

  /** The old value's place in the expiry index goes with it, also when it has expired meanwhile. */
  private releaseOldValue(slot: Slot, key: Uint8Array, liveCollections: CollectionIds): void {
    const stored = this.state.get(slot, KeyKind.value, key);
    if (stored === undefined || isStringWithoutExpiry(stored)) return;
    const old = decodeValue(stored);
    const due = buildKeyExpiry(key, old);
    if (due !== undefined) this.state.unscheduleExpiry(slot, due);
    this.markElementsAsGarbage(slot, old, liveCollections);
  }

  /** There may be millions: they are removed later, a few at a time, as if they had expired now. */
  markElementsAsGarbage(slot: Slot, old: StoredValue, liveCollections = noCollectionIds): void {
    const collectionId = getCollectionId(old);
    if (collectionId === undefined || liveCollections.has(toMapKey(collectionId))) return;
    const garbage = { change: this.currentChange(slot), dueMs: this.state.logTimeMs };
    this.state.add(slot, KeyKind.garbage, collectionId, encodeGarbage(garbage));
    this.state.scheduleExpiry(slot, buildGarbageExpiry(collectionId, garbage));
  }
}

/** Names of collections whose elements have records of their own. */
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
