/** Reads the score index of a hash, which lists the stored fields that have an expiry, earliest first. */
import { noBytes } from '../../../runtime/bytes.js';
import { encodeSortableScore, successorId } from '../element-codec.js';
import type { ElementId, ElementRange, StoredElements } from '../stored-elements.js';

const scoreBytes = 8;
/** The first page is short, because most callers need only the first few entries. */
const pageLengthMin = 2;
/** Pages stop growing at this length. */
const pageLengthMax = 512;
/** Each page is this many times as long as the previous one. */
const pageGrowth = 4;

/** Returns a field's index id. Without `name`, it precedes all ids with this expiry. */
export function encodeIndexId(expiresAtMs: number, name: Buffer = noBytes): ElementId {
  return Buffer.concat([encodeSortableScore(expiresAtMs), name]);
}

export const extractFieldName = (indexId: ElementId): Buffer => indexId.subarray(scoreBytes);

export async function* iterateIndex(
  stored: StoredElements,
  { from, to }: Pick<ElementRange, 'from' | 'to'>,
): AsyncGenerator<readonly ElementId[], undefined> {
  for (let range = { from, to, lengthMax: pageLengthMin }; ;) {
    await stored.prepareScorePage(range);
    const ids = stored.readScorePage(range).map(({ id }) => id);
    const last = ids.at(-1);
    if (last === undefined) return;
    yield ids;
    const lengthMax = Math.min(range.lengthMax * pageGrowth, pageLengthMax);
    range = { from: successorId(last), to, lengthMax };
  }
}

/**
 * Counts the entries of a range, given the `total` number of entries from its start to the end of the
 * index. It reads the range and the entries after it in turn, and stops when either side ends. So the
 * count is fast if few fields are due, and also if nearly all are. Returns undefined if it has read
 * more than `total` entries.
 */
export async function countIndexRange(
  stored: StoredElements,
  range: { readonly from: ElementId; readonly to: ElementId },
  total: number,
): Promise<number | undefined> {
  const [inside, after] = [iterateIndex(stored, range), iterateIndex(stored, { from: range.to })];
  for (let [insideCount, afterCount] = [0, 0]; insideCount + afterCount <= total;) {
    const { value: insideIds } = await inside.next();
    if (insideIds === undefined) return insideCount;
    insideCount += insideIds.length;
    const { value: afterIds } = await after.next();
    if (afterIds === undefined && insideCount + afterCount <= total) return total - afterCount;
    afterCount += afterIds?.length ?? 0;
  }
  return undefined;
}
