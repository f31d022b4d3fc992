/**
 * Reads and writes values during apply, and keeps their dependent records consistent. For example,
 * overwriting a large hash removes its expiry entry and marks its elements as garbage.
 *
 * Every change of a key also becomes an event here. Migrations and pins move records without this
 * class, so a key that only moves causes none.
 */
import { KeyKind } from '../../../../storage/index.js';
import { copyBytes, toMapKey } from '../../../runtime/bytes.js';
import type { Slot } from '../../../slots/slot.js';
import {
  collectionIdBytes,
  encodeGarbageMarker,
  metadataBytes,
} from '../../values/element-codec.js';
import { chunkRetentionMs } from '../../history/recent-strings.js';
import type { ChangeCause } from '../../history/shard-event.js';
import { buildFieldsExpiry, buildGarbageExpiry, listValueExpiries } from './expiry-index.js';
import type { Mutation } from '../commands/optimistic-commit.js';
import {
  getCollectionId,
  decodeValue,
  encodeValue,
  isLeaseRecord,
  isStringWithoutExpiry,
  readExpiry,
  type StoredValue,
} from '../codecs/value-codec.js';
import type { WorkingState } from './working-state.js';
import { findNextExpiry, readExpirySummary } from '../../values/field-expiry/field-codec.js';

/**
 * What writes a key. `transient` is a key that one commit stores and then removes, so watchers
 * never see its value.
 */
export type WriteCause = Exclude<ChangeCause, 'expired'> | 'transient';

export class StoredValues {
  protected readonly state: WorkingState;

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
    return value === undefined || this.hasExpired(value) ? undefined : value;
  }

  protected hasExpired(value: StoredValue): boolean {
    return isExpired(value, this.state.logTimeMs);
  }

  readIncludingExpired(slot: Slot, key: Uint8Array): StoredValue | undefined {
    return this.state.getValue(slot, key);
  }

  holdsLease(slot: Slot, key: Uint8Array): boolean {
    return isLeaseRecord(this.state.get(slot, KeyKind.value, key));
  }

  /**
   * Stores a value. The elements of the old value are kept if its id is in `liveCollections`, the
   * collections that still exist after the write (as with RENAME).
   */
  storeValue(
    slot: Slot,
    key: Uint8Array,
    value: StoredValue,
    cause: WriteCause,
    liveCollections = noCollectionIds,
  ): void {
    const collectionId = getCollectionId(value);
    if (cause === 'transient') this.recordRemoval(slot, key, 'job');
    else this.recordPut(slot, key, value, cause);
    this.releaseOldValue(
      slot,
      key,
      collectionId === undefined || liveCollections.has(toMapKey(collectionId))
        ? liveCollections
        : new Set([...liveCollections, toMapKey(collectionId)]),
    );
    // Only the event keeps the delta that follows the metadata of an expanded string.
    const stored =
      value.type === 'string' ? { ...value, bytes: value.bytes.subarray(0, metadataBytes) } : value;
    this.state.put(slot, KeyKind.value, key, encodeValue(stored));
    if (value.type === 'string' && collectionId !== undefined) {
      const status = { kind: 'stored', key: copyBytes(key) } as const;
      this.state.events?.stringChanges.push({ slot, collectionId, status });
    }
    for (const due of listValueExpiries(key, value)) this.state.scheduleExpiry(slot, due);
  }

  removeValue(
    slot: Slot,
    key: Uint8Array,
    cause: WriteCause,
    liveCollections = noCollectionIds,
  ): void {
    if (cause !== 'transient') this.recordRemoval(slot, key, cause);
    this.releaseOldValue(slot, key, liveCollections);
    this.state.remove(slot, KeyKind.value, key);
  }

  /** Removes a value that the expiry sweep has found due, and whose expiry entry it has removed. */
  expireValue(slot: Slot, key: Uint8Array, old: StoredValue): void {
    this.state.nextChange(slot);
    this.state.remove(slot, KeyKind.value, key);
    this.markElementsAsGarbage(slot, key, old);
    const fieldsExpiry = buildFieldsExpiry(key, old);
    if (fieldsExpiry !== undefined) this.state.unscheduleExpiry(slot, fieldsExpiry);
    // A record that is moving to or from a pin may be in either slot. Only the pin's change number
    // lies between the key's earlier and later revisions.
    const owner = this.state.findSlot(key);
    this.state.events?.addRemoval(owner, key, old.type, 'expired', this.getChangeNumber(owner));
  }

  /** Records a put. If it replaces an expired value, which the sweep will miss, that comes first. */
  private recordPut(slot: Slot, key: Uint8Array, value: StoredValue, cause: ChangeCause): void {
    const { events, logTimeMs } = this.state;
    if (events === undefined) return;
    const old = this.state.get(slot, KeyKind.value, key);
    const isDue = old !== undefined && isExpired({ expiresAtMs: readExpiry(old) }, logTimeMs);
    const hasExpired = isDue && this.hasExpired(decodeValue(old));
    if (hasExpired) this.recordRemoval(slot, key, 'expired');
    events.addPut(slot, key, value, cause, old === undefined || hasExpired);
  }

  /** Records the removal of the stored value, if there is one. */
  private recordRemoval(slot: Slot, key: Uint8Array, cause: ChangeCause): void {
    const { events } = this.state;
    const old = events && this.readIncludingExpired(slot, key);
    if (old === undefined) return;
    const revision = this.getChangeNumber(slot);
    events?.addRemoval(slot, key, old.type, this.hasExpired(old) ? 'expired' : cause, revision);
  }

  /** Removes the old value's expiry entry and releases its elements, even if it has expired. */
  private releaseOldValue(slot: Slot, key: Uint8Array, liveCollections: CollectionIds): void {
    const stored = this.state.get(slot, KeyKind.value, key);
    if (stored === undefined || isStringWithoutExpiry(stored)) return;
    const old = decodeValue(stored);
    for (const due of listValueExpiries(key, old)) this.state.unscheduleExpiry(slot, due);
    this.markElementsAsGarbage(slot, key, old, liveCollections);
  }

  /** Schedules a collection's elements for incremental removal, since there may be millions. */
  private markElementsAsGarbage(
    slot: Slot,
    key: Uint8Array,
    old: StoredValue,
    liveCollections = noCollectionIds,
  ): void {
    const collectionId = getCollectionId(old);
    if (collectionId === undefined || liveCollections.has(toMapKey(collectionId))) return;
    if (old.type === 'stream') this.state.droppedStreams.push(key);
    const garbage = { change: this.getChangeNumber(slot), dueMs: this.state.logTimeMs };
    if (old.type === 'string') {
      garbage.dueMs += chunkRetentionMs;
      const status = { kind: 'removed', record: copyBytes(encodeValue(old)) } as const;
      this.state.events?.stringChanges.push({ slot, collectionId, status });
      this.state.events?.addRemovedString({ slot, key, metadata: old.bytes });
    }
    this.state.add(slot, KeyKind.garbage, collectionId, encodeGarbageMarker(garbage));
    this.state.scheduleExpiry(slot, buildGarbageExpiry(collectionId, garbage));
  }
}

/** A set of ids of expanded collections (one record per element), as map keys. */
export type CollectionIds = ReadonlySet<string>;
const noCollectionIds: CollectionIds = new Set();

export function listCollectionIds(writeSet: readonly Mutation[]): Set<string> {
  const collectionIds = new Set<string>();
  for (const mutation of writeSet)
    if (mutation.kind === 'store' && mutation.isExpanded === true)
      collectionIds.add(toMapKey(mutation.value.subarray(0, collectionIdBytes)));
  return collectionIds;
}

/** Returns whether mutation `n` is one of a pair that stores a key and removes it again. */
export function isTransient(writeSet: readonly Mutation[], n: number): boolean {
  const at = writeSet[n]?.kind === 'store' ? n : n - 1;
  const [first, second] = [writeSet[at], writeSet[at + 1]];
  if (first?.kind !== 'store' || second?.kind !== 'remove') return false;
  return Buffer.compare(first.key, second.key) === 0;
}

export function isExpired(value: { readonly expiresAtMs: number }, logTimeMs: number): boolean {
  return value.expiresAtMs > 0 && value.expiresAtMs <= logTimeMs;
}

/** Returns whether the value, or a visible field of a hash, has an expiry at or before `timeMs`. */
export function hasExpiryBy(value: StoredValue, timeMs: number): boolean {
  return isExpired(value, timeMs) || findNextExpiry(readExpirySummary(value)) <= timeMs;
}
