/**
 * Runs a scan page by page. Each page is requested from a node that has its first slot, and ends at
 * the latest where that shard's slots end. The cursor lets the scan continue at whichever shard
 * then owns the next slot.
 */
import { ReadLevel, type ScanReply, type ScanRequest } from '../../proto/messages.js';
import { notAppliedError } from '../runtime/errors.js';
import { isPin } from '../slots/pins.js';
import { findOnlySlot } from '../slots/scan-slot.js';
import { toSlotOrPin, slot as slotNumber, slotOf, type Slot } from '../slots/slot.js';
import type { RequestContext } from './log-time.js';
import { checkBytes, checkInteger, checkReadLevel, isForAnyReplica } from './requests.js';
import type { RetryingRpcCaller } from './retried-calls.js';
import { rpc } from '../wire/rpc.js';

/**
 * Yields the pages of a scan. `createContext` supplies a new deadline for each page. If the scan
 * throws a KvError, the pages so far remain valid up to their cursor.
 */
export async function* scanPages(
  calls: RetryingRpcCaller,
  request: ScanRequest,
  createContext: () => RequestContext,
): AsyncGenerator<ScanReply> {
  checkScan(request);
  const slot = request.slot ?? findOnlySlot(request);
  let next = slot === undefined ? request : { ...request, slot };
  let startSlot = findStartSlot(next);
  for (;;) {
    const page = await fetchPage(calls, next, startSlot, createContext());
    const { limit = 0, afterKey: _, ...rest } = next;
    const remaining = limit - (page.kvs?.length ?? 0);
    const done = page.done === true || (limit > 0 && remaining <= 0);
    yield { ...page, done };
    if (done) return;
    next = { ...rest, limit: limit > 0 ? remaining : 0, cursor: requireCursor(page) };
    startSlot = toOptionalSlot(page.nextSlot);
  }
}

/**
 * Fetches one page. `startSlot` is undefined if only the opaque cursor knows where the page starts.
 */
async function fetchPage(
  calls: RetryingRpcCaller,
  request: ScanRequest,
  startSlot: Slot | undefined,
  context: RequestContext,
): Promise<ScanReply> {
  const { token } = context;
  const level = request.level ?? (token && ReadLevel.AT_LEAST);
  // If the page starts at an unknown slot or at a pin (a dedicated slot for some keys), any hash
  // slot may come next. The session token must then cover all slots.
  const isKnown = startSlot !== undefined && !isPin(startSlot);
  const slots = toOptionalSlot(request.slot) ?? { from: isKnown ? startSlot : slotNumber(0) };
  const page = await calls.call(
    rpc.scanPage,
    level === undefined ? request : { ...request, level },
    {
      ...context,
      slot: startSlot,
      isRead: true,
      anyReplica: isForAnyReplica(level),
      header: token?.headerOf(slots),
    },
  );
  token?.learn(page.header);
  return page;
}

function checkScan(request: ScanRequest): void {
  const { slot, cursor, afterKey } = request;
  for (const field of ['limit', 'pageBytes', 'maxStalenessMs'] as const)
    checkInteger(field, request[field]);
  checkBytes('prefix', request.prefix);
  checkReadLevel('level', request.level);
  checkInteger('slot', slot);
  if (cursor !== undefined) checkBytes('cursor', cursor);
  if (afterKey !== undefined) checkBytes('afterKey', afterKey);
}

function findStartSlot({ slot, cursor, afterKey }: ScanRequest): Slot | undefined {
  if (afterKey !== undefined && afterKey.byteLength > 0) return slotOf(afterKey);
  const isResumed = cursor !== undefined && cursor.byteLength > 0;
  return toOptionalSlot(slot) ?? (isResumed ? undefined : slotNumber(0));
}

function toOptionalSlot(value: number | null | undefined): Slot | undefined {
  return typeof value === 'number' ? toSlotOrPin(value) : undefined;
}

/**
 * Returns the cursor of an unfinished page. A missing cursor is an error, because the scan would
 * restart from the beginning.
 */
function requireCursor({ cursor }: ScanReply): Uint8Array {
  if (cursor !== undefined && cursor.byteLength > 0) return cursor;
  throw notAppliedError('KV_INTERNAL', 'a page of a scan has neither a cursor nor an end');
}
