/**
 * Picks a random key of one slot, without reading the whole slot.
 *
 * It narrows a prefix until few keys have it. For example, among `user:0` to `user:99999` it finds that all
 * keys start with `user:`, picks the digit 4, then 7 and 1, and then one of the 111 keys that start with
 * `user:471`. Keys in sparse branches are likelier than others.
 */
import { noBytes, startsWith } from '../../../runtime/bytes.js';
import { slotOf, type Slot } from '../../../slots/slot.js';

/** Fewer keys than this are read in full, so that all have the same chance. */
export const candidatesMax = 128;
/** Limits the reads for names that branch at very many positions. */
const branchesMax = 32;
/** These bytes end a name that sorts after nearly all names with the same start. */
export const highestSuffix = Buffer.alloc(64, 0xff);

export interface NameRange {
  readonly prefix: Uint8Array;
  readonly after?: Uint8Array;
  readonly lengthMax: number;
}

export interface SlotNames {
  /** Yields the names of a range in order. A page may be short or empty. */
  readonly scan: (range: NameRange) => AsyncIterable<readonly { readonly key: Uint8Array }[]>;
  readonly random: () => number;
}

/** Returns undefined if the slot has no key. */
export async function pickKeyOfSlot(names: SlotNames): Promise<Uint8Array | undefined> {
  let prefix: Uint8Array = noBytes;
  let candidates: readonly Uint8Array[] = [];
  for (let branches = 0; branches < branchesMax; branches++) {
    const page = await listNames(names, { prefix, lengthMax: candidatesMax });
    const [first] = page;
    // Another client may have deleted the keys of the chosen branch.
    if (first === undefined) break;
    candidates = page;
    if (page.length < candidatesMax) break;
    const shared = await findSharedPrefix(names, prefix, first);
    const chosen = await pickBranch(names, shared, first);
    if (chosen.length === shared.length) return chosen;
    prefix = chosen.subarray(0, shared.length + 1);
  }
  return candidates[Math.floor(names.random() * candidates.length)];
}

/** Picks a key of a page of database 0. If the page may end within that key's slot, picks among the whole slot. */
export async function pickKeyOfPage(
  page: readonly { readonly key: Uint8Array }[],
  random: () => number,
  scanSlot: (slot: Slot) => SlotNames['scan'],
): Promise<Uint8Array | undefined> {
  const [chosen, last] = [page[Math.floor(random() * page.length)]?.key, page.at(-1)?.key];
  if (chosen === undefined || last === undefined || slotOf(chosen) !== slotOf(last)) return chosen;
  return (await pickKeyOfSlot({ scan: scanSlot(slotOf(chosen)), random })) ?? chosen;
}

async function listNames({ scan }: SlotNames, range: NameRange): Promise<readonly Uint8Array[]> {
  const found: Uint8Array[] = [];
  for await (const page of scan(range)) {
    for (const { key } of page) found.push(key);
    if (found.length >= range.lengthMax) break;
  }
  return found;
}

/** Returns the first name that has `prefix`, and follows the names that start with `skipped`. */
async function seekPast(
  names: SlotNames,
  prefix: Uint8Array,
  skipped: Uint8Array,
): Promise<Uint8Array | undefined> {
  const after = Buffer.concat([skipped, highestSuffix]);
  const [next] = await listNames(names, { prefix, after, lengthMax: 1 });
  return next && startsWith(next, prefix) ? next : undefined;
}

/** Finds the longest start that all names with `prefix` share, by a binary search of its length. */
async function findSharedPrefix(
  names: SlotNames,
  prefix: Uint8Array,
  first: Uint8Array,
): Promise<Uint8Array> {
  let [low, high] = [prefix.length, first.length];
  while (low < high) {
    const length = Math.ceil((low + high) / 2);
    if ((await seekPast(names, prefix, first.subarray(0, length))) === undefined) low = length;
    else high = length - 1;
  }
  return first.subarray(0, low);
}

/** Returns the first name from a random byte after `shared` on. A byte beyond the last name lowers the limit. */
async function pickBranch(
  names: SlotNames,
  shared: Uint8Array,
  first: Uint8Array,
): Promise<Uint8Array> {
  const lowest = first[shared.length] ?? -1;
  for (let end = 256; ;) {
    const byte = lowest + Math.floor(names.random() * (end - lowest));
    if (byte === lowest) return first;
    const [found] =
      byte === 0
        ? await listNames(names, { prefix: shared, after: shared, lengthMax: 1 })
        : [await seekPast(names, shared, Buffer.concat([shared, Buffer.of(byte - 1)]))];
    if (found !== undefined) return found;
    end = byte;
  }
}
