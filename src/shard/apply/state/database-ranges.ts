/** Locates the values of a numbered Redis database within its slot. */
import { KeyKind, kindRange, type KeyRange, type SlotInstance } from '../../../../storage/index.js';
import { getDatabasePrefix } from '../../../slots/databases.js';

/** Returns the engine ranges of a slot's values that belong to the database, and of the others. */
export function splitValueRange(
  enginePrefix: Uint8Array,
  slotInstance: SlotInstance,
  database: number,
): { readonly inside: KeyRange; readonly outside: readonly KeyRange[] } {
  const all = kindRange(enginePrefix, slotInstance, KeyKind.value);
  const inside = kindRange(enginePrefix, slotInstance, KeyKind.value, getDatabasePrefix(database));
  const outside = [
    { start: all.start, end: inside.start },
    { start: inside.end, end: all.end },
  ];
  return { inside, outside };
}
