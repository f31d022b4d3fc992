/**
 * Iterates over keys page by page, for SCAN, KEYS, RANDOMKEY and FLUSHALL.
 *
 * For a client that does not use cluster mode, a scan covers all shards. In cluster mode it covers
 * only this node's slots, because cluster clients scan every master. A scan finishes the slots that
 * it started with, even if another node leads them by then (rule D68).
 */
import { decodeCursor, encodeCursor } from '../../../shard/scan-cursor.js';
import type { ScanPage } from '../../../shard/shard.js';
import { slot as slotNumber, slotCount } from '../../../slots/slot.js';
import type { SlotSpan } from '../../../slots/slot-spans.js';
import type { CommandContext } from '../../command.js';

export interface KeyScan {
  readonly slots: readonly SlotSpan[];
  /** Only keys that start with these bytes are returned. */
  readonly prefix?: Uint8Array;
  /** The position at which the scan resumes. Without a cursor, the scan starts at the first key. */
  readonly cursor?: Uint8Array | undefined;
  /** The most keys in one page. */
  readonly lengthMax: number;
}

type ScanContext = Pick<CommandContext, 'store' | 'cluster'>;

const emptyBytes = new Uint8Array();

export const allSlots: readonly SlotSpan[] = [{ first: 0, last: slotCount - 1 }];

/** Returns the slots that a scan covers if it starts now. */
export function listSlotsToScan({ cluster }: ScanContext): readonly SlotSpan[] {
  return cluster?.listOwnSlots() ?? allSlots;
}

export async function readKeyPage(
  { store }: ScanContext,
  { slots, prefix = emptyBytes, cursor, lengthMax }: KeyScan,
): Promise<Pick<ScanPage, 'kvs' | 'cursor' | 'done'>> {
  const position = cursor === undefined ? scanStartPosition : decodeCursor(cursor);
  const span = slots.find(({ last }) => last >= position.slot);
  if (span === undefined) return { kvs: [], cursor: emptyBytes, done: true };
  const start =
    span.first <= position.slot ? position : { slot: slotNumber(span.first), from: emptyBytes };
  return store.scan({ prefix, slot: undefined, lengthMax, cursor: encodeCursor(start) });
}

const scanStartPosition = { slot: slotNumber(0), from: emptyBytes };

export async function* scanKeyPages(
  context: ScanContext,
  scan: Omit<KeyScan, 'slots'>,
  slots = listSlotsToScan(context),
): AsyncGenerator<readonly Uint8Array[]> {
  for (let { cursor } = scan; ;) {
    const page = await readKeyPage(context, { ...scan, slots, cursor });
    yield page.kvs.map(({ key }) => key);
    if (page.done) return;
    ({ cursor } = page);
  }
}
