/**
 * Encodes the slot states of a restore point by column, with delta encoding. Under load all 16,384
 * slots change in every point, and neighbouring slots have similar numbers, which compress well.
 */
import { z } from 'zod';
import { subtractChecksum } from '../../shard/apply/codecs/content-checksum.js';
import type { ManifestSlot } from './manifest.js';

/** The state of a slot at a point. The fields mean the same as in a backup's manifest. */
export interface PointSlot extends Pick<
  ManifestSlot,
  'slot' | 'pin' | 'epoch' | 'change' | 'keys'
> {
  /** The shard from which the slot was read. */
  readonly shard: number;
  readonly shardSum: number;
  /** The checksum that the slot's records must have, if it is known (point-checksums.ts). */
  readonly sum?: number;
}

/** This value in the column `sessionSum` means that the slot has no `sum`. */
const unknownSum = -1;

/** A column is checked in one loop, because a schema for each element would be much slower. */
const column = z.custom<readonly number[]>(
  (value) => Array.isArray(value) && value.every((each) => Number.isSafeInteger(each)),
);
export const slotTableSchema = z.object({
  slot: column,
  shard: column,
  epoch: column,
  change: column,
  keys: column,
  shardSum: column,
  /**
   * Holds `shardSum` less `sum`, without delta encoding. That is 0 for a slot without session records, and
   * so takes almost no space. Version 0.5.0 does not write this column, and ignores it.
   */
  sessionSum: column.exactOptional(),
  pins: z.array(z.tuple([z.number(), z.object({ key: z.string(), isPrefix: z.boolean() })])),
});
type SlotTable = z.output<typeof slotTableSchema>;
type Field = Exclude<keyof PointSlot, 'pin' | 'sum'>;

export function encodeSlotTable(slots: readonly PointSlot[]): SlotTable {
  const encode = (field: Field): readonly number[] =>
    slots.map((slot, n) => slot[field] - (slots[n - 1]?.[field] ?? 0));
  return {
    slot: encode('slot'),
    shard: encode('shard'),
    epoch: encode('epoch'),
    change: encode('change'),
    keys: encode('keys'),
    shardSum: encode('shardSum'),
    ...(slots.some(({ sum }) => sum !== undefined) && {
      sessionSum: slots.map(({ shardSum, sum }) =>
        sum === undefined ? unknownSum : subtractChecksum(shardSum, sum),
      ),
    }),
    pins: slots.flatMap(({ slot, pin }) => (pin === undefined ? [] : [[slot, pin]])),
  };
}

export function decodeSlotTable(table: SlotTable): readonly PointSlot[] {
  const pins = new Map(table.pins);
  let row = { slot: 0, shard: 0, epoch: 0, change: 0, keys: 0, shardSum: 0 };
  return table.slot.map((slotDelta, n) => {
    row = {
      slot: row.slot + slotDelta,
      shard: row.shard + (table.shard[n] ?? 0),
      epoch: row.epoch + (table.epoch[n] ?? 0),
      change: row.change + (table.change[n] ?? 0),
      keys: row.keys + (table.keys[n] ?? 0),
      shardSum: row.shardSum + (table.shardSum[n] ?? 0),
    };
    const pin = pins.get(row.slot);
    const state = pin === undefined ? row : { ...row, pin };
    const sessionSum = table.sessionSum?.[n] ?? unknownSum;
    if (sessionSum === unknownSum) return state;
    return { ...state, sum: subtractChecksum(row.shardSum, sessionSum) };
  });
}

/** Ignores `sum`, which can become known or unknown while the slot stays the same. */
export function isSameSlotState(a: PointSlot, b: PointSlot | undefined): boolean {
  return (
    a.shard === b?.shard &&
    a.epoch === b.epoch &&
    a.change === b.change &&
    a.keys === b.keys &&
    a.shardSum === b.shardSum &&
    a.pin?.key === b.pin?.key &&
    a.pin?.isPrefix === b.pin?.isPrefix
  );
}
