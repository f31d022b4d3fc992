/**
 * Iterates over keys page by page, for SCAN, KEYS, RANDOMKEY and FLUSHALL.
 *
 * On the plain port a scan covers all shards. In cluster mode it covers only this node's slots,
 * because cluster clients scan every master. A scan finishes the slots that it started with, even
 * if another node leads them by then (rule D68).
 */
import { decodeCursor, encodeCursor } from '../../../shard/scan-cursor.js';
import type { ScanPage } from '../../../shard/shard.js';
import { slot as slotNumber, slotCount } from '../../../slots/slot.js';
import type { SlotSpan } from '../../../slots/slot-spans.js';
import type { CommandContext } from '../../command.js';

export interface Walk {
  readonly slots: readonly SlotSpan[];
  readonly prefix?: Uint8Array;
  /** The position at which the scan resumes. Without a cursor, the scan starts at the first key. */
  readonly cursor?: Uint8Array | undefined;
  /** The most keys in one page. */
  readonly lengthMax: number;
}

type Sources = Pick<CommandContext, 'store' | 'cluster'>;

const nothing = new Uint8Array();

export const allSlots: readonly SlotSpan[] = [{ first: 0, last: slotCount - 1 }];

/** Returns the slots that a scan covers if it starts now. */
export function slotsToWalk({ cluster }: Sources): readonly SlotSpan[] {
  return cluster?.ownSlots() ?? allSlots;
}

export async function keyPage(
  { store }: Sources,
  { slots, prefix = nothing, cursor, lengthMax }: Walk,
): Promise<Pick<ScanPage, 'kvs' | 'cursor' | 'done'>> {
  const place = cursor === undefined ? firstPlace : decodeCursor(cursor);
  const span = slots.find(({ last }) => last >= place.slot);
  if (span === undefined) return { kvs: [], cursor: nothing, done: true };
  const start = span.first <= place.slot ? place : { slot: slotNumber(span.first), from: nothing };
  return store.scan({ prefix, slot: undefined, lengthMax, cursor: encodeCursor(start) });
}

const firstPlace = { slot: slotNumber(0), from: nothing };

export async function* keyPages(
  sources: Sources,
  walk: Omit<Walk, 'slots'>,
): AsyncGenerator<readonly Uint8Array[]> {
  const slots = slotsToWalk(sources);
  for (let { cursor } = walk; ;) {
    const page = await keyPage(sources, { ...walk, slots, cursor });
    yield page.kvs.map(({ key }) => key);
    if (page.done) return;
    ({ cursor } = page);
  }
}
