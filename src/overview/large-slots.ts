/** Tells operators about slots that are too large for a split or a rebalance to even out. */
import type { SlotFigures } from '../../proto/messages.js';
import { getDatabaseSlot, numberedDatabases } from '../slots/databases.js';
import { slotCount } from '../slots/slot.js';
import { negligibleBytes, sizeTolerance, type SlotWeights } from '../slots/slot-weights.js';
import { formatBytes } from './format.js';

export function toSlotSizes(slots: readonly SlotFigures[]): SlotWeights {
  return new Map(slots.map(({ slot, bytes }) => [slot, bytes]));
}

/** Names a slot, such as 'slot 12', 'pin 16384' or 'slot 4242 (Redis database 1)'. */
export function describeSlot(slot: number): string {
  const database = numberedDatabases.find((each) => getDatabaseSlot(each) === slot);
  const name = `${slot < slotCount ? 'slot' : 'pin'} ${slot}`;
  return database === undefined ? name : `${name} (Redis database ${database})`;
}

export function describeLargeSlot(slot: number, bytes: number): string {
  return `The shards stay unequal, because ${describeSlot(slot)} holds ${formatBytes(bytes)} and cannot be divided.`;
}

/** Warns about each slot that is larger than one of the equal parts of a split. */
export function listSplitWarnings(sizes: SlotWeights, parts: number): string[] {
  const share = [...sizes.values()].reduce((sum, bytes) => sum + bytes, 0) / parts;
  return [...sizes]
    .filter(([, bytes]) => bytes - share > Math.max(sizeTolerance * share, negligibleBytes))
    .map(([slot, bytes]) => describeLargeSlot(slot, bytes));
}
