/**
 * Detects a mass deletion, such as a mistaken FLUSHALL, shortly before a chosen restore point. It
 * compares the key counts in the headers of consecutive points, and reads no data files.
 */
import { formatCount } from '../../overview/format.js';
import { messageOf } from '../../runtime/errors.js';
import { UnreadablePoint, type PointHeader } from '../format/point-file.js';
import type { BackupStore } from '../stores/store.js';
import type { Choice } from './choose-point.js';
import { PointLog } from './point-log.js';

/** The search goes back this many points, which is an hour if a point is taken every 10 s. */
const earlierPointsMax = 360;
/** A loss of fewer keys than this gets no warning, because it is ordinary in a nearly empty cluster. */
const droppedKeysMin = 10;
/** A point is a drop if it keeps less than this share of the keys. */
const dropShare = 0.5;
/** A deletion can span several points. A point just before a drop is part of it if it keeps less than this share. */
const earlierDropShare = 0.9;

/** Returns a warning if the chosen point, or a recent one before it, has removed most of the keys. */
export async function describeKeyDrop(
  store: BackupStore,
  choice: Choice,
): Promise<string | undefined> {
  if (choice.kind !== 'point' || choice.point.header === undefined) return undefined;
  let headers: readonly PointHeader[];
  try {
    headers = await readRecentHeaders(store, choice.point.header);
  } catch (cause) {
    // A recovery must not fail because of a file that only this warning needs.
    return `warning: cannot tell whether a mass deletion precedes this point: ${messageOf(cause)}`;
  }
  const keepsLessThan = (share: number, index: number): boolean => {
    const [keys, keysBefore] = [headers[index]?.keys ?? 0, headers[index + 1]?.keys ?? 0];
    return keys < keysBefore * share && keysBefore - keys >= droppedKeysMin;
  };
  const end = headers.findIndex((_, index) => keepsLessThan(dropShare, index));
  const after = headers[end];
  const before = headers.find((_, index) => index > end && !keepsLessThan(earlierDropShare, index));
  if (after === undefined || before === undefined) return undefined;
  return (
    `warning: the number of keys fell from ${formatCount(before.keys)} at point ${before.number} to ` +
    `${formatCount(after.keys)} at point ${after.number}: to get the state before that drop, use --point ${before.number}`
  );
}

/** Returns `newest` and the headers before it, in descending order, up to the first that cannot be read. */
async function readRecentHeaders(
  store: BackupStore,
  newest: PointHeader,
): Promise<readonly PointHeader[]> {
  const length = Math.min(earlierPointsMax, newest.number - 1);
  const numbers = Array.from({ length }, (_, index) => newest.number - 1 - index);
  const headers = [newest];
  for await (const header of new PointLog(store).readHeaders(numbers)) {
    if (header instanceof UnreadablePoint) break;
    headers.push(header);
  }
  return headers;
}
