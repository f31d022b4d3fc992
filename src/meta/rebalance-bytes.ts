/**
 * Plans a rebalance by bytes instead of by numbers of slots, for clusters whose slots differ widely
 * in size. A shard's *share* is the size that it should have, given its weight. A slot that exceeds
 * a share gets a shard to itself, and the other shards divide the remaining bytes. The functions
 * are pure.
 */
import type { Slot } from '../slots/slot.js';
import { iterateSlots, toSortedSpans, type SlotSpan } from '../slots/slot-spans.js';
import {
  negligibleBytes,
  pickSlots,
  sortHeaviestFirst,
  sumWeights,
  type SlotWeights,
} from '../slots/slot-weights.js';
import type { SlotMove } from './commands/migration-commands.js';

export interface ShardSize {
  readonly shard: number;
  readonly weight: number;
  /** The size that the shard will have once the open migrations have ended. */
  readonly bytes: number;
  readonly movable: readonly SlotSpan[];
}

interface PlannedShard {
  readonly shard: number;
  readonly weight: number;
  /** The shard's size after the moves that are planned so far. */
  bytes: number;
  /** The size that the shard should have. */
  share: number;
  movable: readonly Slot[];
  /** The slots that leave this shard, by the id of the shard that receives them. */
  readonly leaving: Map<number, readonly Slot[]>;
}

/**
 * Returns the slot moves that bring each shard close to its share, and the slots that are larger
 * than a share. A shard counts as balanced if it differs from its share by at most the fraction
 * `tolerance`.
 */
export function planMovesBySize(
  given: readonly ShardSize[],
  sizes: SlotWeights,
  tolerance: number,
): { readonly moves: readonly SlotMove[]; readonly largeSlots: readonly Slot[] } {
  const shards = given.map((each): PlannedShard => ({
    ...each,
    share: 0,
    movable: [...iterateSlots(each.movable)].sort((a, b) => a - b),
    leaving: new Map(),
  }));
  const largeSlots = assignShares(shards, sizes);
  const getSurplus = ({ bytes, share }: PlannedShard): number => bytes - share;
  const isOff = (each: PlannedShard): boolean =>
    Math.abs(getSurplus(each)) > Math.max(tolerance * each.share, negligibleBytes);
  const donors = shards.toSorted((a, b) => getSurplus(b) - getSurplus(a));
  const receivers = donors.filter(({ weight }) => weight > 0).reverse();
  for (const donor of donors) {
    for (const receiver of receivers) {
      const total = Math.min(getSurplus(donor), -getSurplus(receiver));
      if (total > 0 && (isOff(donor) || isOff(receiver)))
        moveSlots(pickSlots(donor.movable, sizes, total), donor, receiver, sizes);
    }
    if (donor.weight > 0) continue;
    const [emptiest] = receivers.toSorted((a, b) => getSurplus(a) - getSurplus(b));
    if (emptiest !== undefined) moveSlots(donor.movable, donor, emptiest, sizes);
  }
  const moves = shards.flatMap(({ shard: source, leaving }) =>
    Array.from(leaving, ([target, slots]) => ({ slots: toSortedSpans(slots), source, target })),
  );
  return { moves, largeSlots };
}

/** Sets the share of every shard, and returns the slots that get a shard to themselves. */
function assignShares(shards: readonly PlannedShard[], sizes: SlotWeights): readonly Slot[] {
  const owners = new Map(shards.flatMap((each) => each.movable.map((slot) => [slot, each])));
  const sharing = new Set(shards.filter(({ weight }) => weight > 0));
  let bytes = shards.reduce((sum, each) => sum + each.bytes, 0);
  let weight = shards.reduce((sum, each) => sum + each.weight, 0);
  const largeSlots: Slot[] = [];
  for (const slot of sortHeaviestFirst(owners.keys(), sizes)) {
    const [owner, size = 0] = [owners.get(slot), sizes.get(slot)];
    if (owner === undefined || sharing.size === 1) break;
    const [host = owner] = sharing.has(owner) ? [] : [...sharing].sort((a, b) => a.bytes - b.bytes);
    if (size <= Math.max((bytes * host.weight) / weight, negligibleBytes)) break;
    if (host === owner) owner.movable = owner.movable.filter((each) => each !== slot);
    else moveSlots([slot], owner, host, sizes);
    host.share = size;
    sharing.delete(host);
    bytes -= size;
    weight -= host.weight;
    largeSlots.push(slot);
  }
  for (const each of sharing) each.share = (bytes * each.weight) / weight;
  return largeSlots;
}

function moveSlots(
  slots: readonly Slot[],
  from: PlannedShard,
  to: PlannedShard,
  sizes: SlotWeights,
): void {
  if (slots.length === 0) return;
  const [moved, bytes] = [new Set(slots), sumWeights(slots, sizes)];
  from.movable = from.movable.filter((slot) => !moved.has(slot));
  from.leaving.set(to.shard, [...(from.leaving.get(to.shard) ?? []), ...slots]);
  from.bytes -= bytes;
  to.bytes += bytes;
}
