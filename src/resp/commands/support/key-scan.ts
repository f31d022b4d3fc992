/**
 * The keys that clients look for at this node, page by page: those of all shards, or with cluster mode those of its own
 * slots, because such clients ask every master. A walk finishes the slots that it began with, even if another node leads
 * them by then (rule D68).
 */
import { decodeCursor, encodeCursor } from '../../../shard/scan-cursor.js';
import type { ScanPage } from '../../../shard/shard.js';
import { slot as slotNumber, slotCount } from '../../../slots/slot.js';
import type { SlotSpan } from '../../../slots/slot-spans.js';
import type { CommandContext } from '../../command.js';

export interface Walk {
  readonly slots: readonly SlotSpan[];
  readonly prefix?: Uint8Array;
  /** The place where it begins; without it the first key. */
  readonly cursor?: Uint8Array | undefined;
  /** Keys in a page. */
  readonly lengthMax: number;
}

type Sources = Pick<CommandContext, 'store' | 'cluster'>;

const nothing = new Uint8Array();

export const allSlots: readonly SlotSpan[] = [{ first: 0, last: slotCount - 1 }];

/** The slots of a walk that begins now. */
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
