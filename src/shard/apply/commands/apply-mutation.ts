/** Applies one mutation of a write set, for an optimistic commit or for a part of a round. */
import { KeyKind } from '../../../../storage/index.js';
import type { Slot } from '../../../slots/slot.js';
import { encodeElement } from '../../values/element-codec.js';
import type { ElementMutation, Mutation } from './optimistic-commit.js';
import type { CollectionIds, StoredValues, WriteCause } from '../state/stored-values.js';
import type { StoredValue } from '../codecs/value-codec.js';
import type { WorkingState } from '../state/working-state.js';

/** Ordinals are stored in 16 bits. */
const ordinalMax = 65_535;

export function applyElementMutation(
  state: WorkingState,
  slot: Slot,
  mutation: ElementMutation,
  change: number,
): void {
  const { kind, key } = mutation;
  if (kind === 'take') state.remove(slot, KeyKind.element, key);
  else state.put(slot, KeyKind.element, key, encodeElement({ change, ...mutation }));
}

interface MutationContext extends Pick<StoredValue, 'revision' | 'ordinal'> {
  readonly liveCollections: CollectionIds;
  readonly cause: WriteCause;
}

/**
 * Applies a mutation to a key. Even a change of only the expiry gets a new revision, because a
 * migration orders a record's versions by revision.
 */
export function applyKeyMutation(
  values: StoredValues,
  slot: Slot,
  mutation: Exclude<Mutation, ElementMutation>,
  { liveCollections, cause, revision, ordinal }: MutationContext,
): void {
  const { key } = mutation;
  if (mutation.kind === 'remove') {
    values.removeValue(slot, key, cause, liveCollections);
    return;
  }
  const { expiresAtMs } = mutation;
  const change = { revision, ordinal: Math.min(ordinal, ordinalMax) };
  if (mutation.kind === 'store') {
    const { type, isExpanded, value: bytes, lease, isLeaseKept } = mutation;
    const value = { type, isExpanded, bytes, expiresAtMs, lease, isLeaseKept, ...change };
    values.storeValue(slot, key, value, cause, liveCollections);
    return;
  }
  const old = values.read(slot, key);
  // The new revision detaches the key from its lease.
  if (old !== undefined)
    values.storeValue(slot, key, { ...old, ...change, expiresAtMs, lease: undefined }, cause);
}
