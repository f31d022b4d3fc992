/**
 * Finds an expanded string by its collection id, so that a watch can send the values of its events.
 *
 * Invariant: the string is found for a while after it was renamed, replaced, deleted or expired.
 * For example, a watcher gets the value of an APPEND that a DEL follows at once.
 */
import { instanceRange, KeyKind, slotKey } from '../../../../storage/index.js';
import { slotOf } from '../../../slots/slot.js';
import { decodeValue, getCollectionId } from '../../apply/codecs/value-codec.js';
import type { ShardMachine } from '../../apply/shard-machine.js';
import type { RecordSource, ViewRecord } from './record-source.js';
import type { SlotSurvey } from './view-position.js';

/**
 * Returns a source with at most one record: the latest version of a string that `key` holds or once
 * held. It captures the replica's state, so it must be called between two apply batches.
 *
 * Like any view, it also reads a slot that is frozen or in a pin transfer. For a pinned key it looks in
 * the hash slot too, which has the string during a transfer, and keeps one that was removed earlier.
 */
export function openStringCursor(
  machine: ShardMachine,
  key: Uint8Array,
  collectionId: Uint8Array,
  instances: SlotSurvey['instances'],
): RecordSource {
  const { engine, prefix, history } = machine;
  const places = [...new Set([machine.findSlot(key), slotOf(key)])].flatMap((slot) => {
    const instance = instances.get(slot);
    if (instance === undefined) return [];
    const slotInstance = { slot, instance };
    const range = instanceRange(prefix, slotInstance);
    const snapshot = engine.openSnapshot(range, { isForwardOnly: true });
    return { slotInstance, snapshot, status: history.recentStrings.findStatus(slot, collectionId) };
  });
  const findRecord = (): ViewRecord | undefined => {
    for (const { slotInstance, snapshot, status } of places) {
      const readStringAt = (holder: Uint8Array): Uint8Array | undefined => {
        const record = snapshot.get(slotKey(prefix, slotInstance, KeyKind.value, holder));
        const id = record && getCollectionId(decodeValue(record));
        return id && Buffer.compare(id, collectionId) === 0 ? record : undefined;
      };
      const stored =
        readStringAt(key) ??
        (status?.kind === 'stored' ? readStringAt(status.key) : status?.record);
      // Nothing has expired at log time 0, so the view also returns an expired string.
      if (stored !== undefined) return { key, stored, logTimeMs: 0, snapshot, slotInstance };
    }
    return undefined;
  };
  const cursor = {
    isExhausted: false,
    advance: () => {
      cursor.isExhausted = true;
      return findRecord();
    },
    close: () => {
      for (const { snapshot } of places) snapshot.close();
    },
  };
  return cursor;
}
