/**
 * Decides from which shard's engine snapshot a backup reads each slot. During a migration two
 * shards know the same slot, and exactly one copy must be chosen.
 */
import type { ReleaseViewReply, SlotInView } from '../../proto/backup-messages.js';
import { slotCount } from '../slots/slot.js';
import type { SavedSlot } from './slot-source.js';

/** The slot states that one shard reports for its engine snapshot. */
export interface ShardView extends Pick<ReleaseViewReply, 'logTimeMs' | 'slots' | 'untouched'> {
  readonly shard: number;
}

export interface ChosenSlot<V> {
  readonly saved: SavedSlot;
  readonly view: V;
}

interface Candidate<V> {
  readonly state: SlotInView;
  readonly view: V;
}

/**
 * Chooses one snapshot for each slot that was ever written, and for the pins that its state lists
 * there. If several shards know a slot, the highest epoch wins. If that shard has handed the slot
 * over, its copy is used as long as the new owner's snapshot does not own the slot yet. Returns
 * undefined if some slot is in no snapshot.
 */
export function chooseSlots<V extends ShardView>(
  views: readonly V[],
): readonly ChosenSlot<V>[] | undefined {
  const known = new Map<number, Candidate<V>[]>();
  for (const view of views)
    for (const state of view.slots) {
      const candidates = known.get(state.slot) ?? [];
      known.set(state.slot, candidates);
      candidates.push({ state, view });
    }
  const shards = new Set(views.map(({ shard }) => shard));
  const chosen: ChosenSlot<V>[] = [];
  const choose = (slot: number, pin?: SavedSlot['pin']): Candidate<V> | undefined => {
    const newest = newestOf(known.get(slot) ?? []);
    const found =
      newest.find(({ state }) => state.owned) ??
      newest.find(({ state }) => shards.has(state.handedTo));
    if (found === undefined) return undefined;
    const { state, view } = found;
    const { epoch, change, sum: shardSum } = state;
    const rule = pin === undefined ? {} : { pin };
    const { logTimeMs } = view;
    chosen.push({ saved: { slot, ...rule, epoch, change, shardSum, logTimeMs }, view });
    return found;
  };
  for (const [slot, candidates] of known) {
    // Pins are chosen below, through their hash slot. Epoch 0 everywhere means that the first
    // owner never wrote the slot, so it is empty.
    if (slot >= slotCount || candidates.every(({ state }) => state.epoch === 0)) continue;
    const home = choose(slot);
    if (home === undefined) return undefined;
    for (const { slot: pin, key, prefix } of home.state.pins)
      if (choose(pin, { key, isPrefix: prefix }) === undefined) return undefined;
  }
  return chosen.sort((a, b) => a.saved.slot - b.saved.slot);
}

/**
 * Counts the hash slots that no shard owns, which happens while a restore is still importing them.
 */
export function missingSlots(
  views: readonly ShardView[],
  chosen: readonly ChosenSlot<ShardView>[],
): number {
  const known = chosen.filter(({ saved }) => saved.slot < slotCount).length;
  // A shard may have several snapshots from successive attempts; the latest one counts.
  const untouched = new Map(views.map((view) => [view.shard, view.untouched]));
  return [...untouched.values()].reduce((left, count) => left - count, slotCount - known);
}

function newestOf<V>(candidates: readonly Candidate<V>[]): readonly Candidate<V>[] {
  const epoch = Math.max(...candidates.map(({ state }) => state.epoch));
  return candidates.filter(({ state }) => state.epoch === epoch);
}
