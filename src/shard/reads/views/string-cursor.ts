/**
 * Finds an expanded string by its collection id, so that a watch can send the values of its events.
 *
 * Invariant (D436): the string is found for a while after it was renamed, replaced, deleted or expired.
 * For example, a watcher gets the value of an APPEND that a DEL follows at once.
 */
import { instanceRange, KeyKind, slotKey } from '../../../../storage/index.js';
import { decodeValue, getCollectionId } from '../../apply/codecs/value-codec.js';
import type { ShardMachine } from '../../apply/shard-machine.js';
import { isServing } from '../../migration/slot-state.js';
import { noRecords, type RecordSource } from './record-source.js';

/**
 * Returns a source with at most one record: the latest version of a string that `key` holds or once
 * held. It captures the replica's state, so it must be called between two apply batches.
 */
export function openStringCursor(
  machine: ShardMachine,
  key: Uint8Array,
  collectionId: Uint8Array,
): RecordSource {
  const { engine, prefix, history } = machine;
  const slot = machine.findSlot(key);
  const state = machine.slotState(slot);
  if (!isServing(state)) return noRecords;
  const slotInstance = { slot, instance: state.instance };
  const snapshot = engine.openSnapshot(instanceRange(prefix, slotInstance), {
    isForwardOnly: true,
  });
  const status = history.recentStrings.findStatus(slot, collectionId);
  const readStringAt = (holder: Uint8Array): Uint8Array | undefined => {
    const record = snapshot.get(slotKey(prefix, slotInstance, KeyKind.value, holder));
    const id = record && getCollectionId(decodeValue(record));
    return id && Buffer.compare(id, collectionId) === 0 ? record : undefined;
  };
  const cursor = {
    isExhausted: false,
    advance: () => {
      cursor.isExhausted = true;
      const stored =
        readStringAt(key) ??
        (status?.kind === 'stored' ? readStringAt(status.key) : status?.record);
      // Nothing has expired at log time 0, so the view also returns an expired string.
      return Promise.resolve({ key, stored, logTimeMs: 0, snapshot, slotInstance });
    },
    close: () => snapshot.close(),
  };
  return cursor;
}
