/**
 * Orders the events of a migrating slot for a watch that follows several shards (rule W1).
 *
 * A slot is in transit for a watcher between the source's `handover` and the target's `activate`.
 * The watcher may pass an `activate` only if the slot is in transit, so it has all the slot's events
 * from the source before the first one from the target. Waiting cannot deadlock, because every
 * handover happened before its activation.
 */
import type { Mark } from '../shard/watch/shard-event.js';

/** The target shard of each slot in transit. The maps are immutable, so that watchers share them. */
export type SlotsInTransit = ReadonlyMap<number, number>;

export const noSlotsInTransit: SlotsInTransit = new Map();

export type Passage =
  | {
      readonly kind: 'passed';
      readonly inTransit: SlotsInTransit;
      readonly targets: ReadonlySet<number>;
    }
  /** The handover on shard `source` must be delivered first. */
  | { readonly kind: 'blocked'; readonly source: number };

/** Thousands of watchers usually pass the same marks with the same slots in transit. */
const knownPassages = new WeakMap<readonly Mark[], Map<SlotsInTransit, Passage>>();

/** Returns the effect of the marks of one log entry of `shard`. */
export function passMarks(before: SlotsInTransit, shard: number, marks: readonly Mark[]): Passage {
  const known = knownPassages.get(marks) ?? new Map<SlotsInTransit, Passage>();
  const passage = known.get(before) ?? computePassage(before, shard, marks);
  knownPassages.set(marks, known.set(before, passage));
  return passage;
}

function computePassage(before: SlotsInTransit, shard: number, marks: readonly Mark[]): Passage {
  const after = new Map(before);
  for (const mark of marks) {
    if (mark.kind === 'handover') after.set(mark.slot, mark.shard);
    if (mark.kind !== 'activate') continue;
    if (after.get(mark.slot) !== shard) return { kind: 'blocked', source: mark.shard };
    after.delete(mark.slot);
  }
  const inTransit = after.size === 0 ? noSlotsInTransit : after;
  return { kind: 'passed', inTransit, targets: new Set(after.values()) };
}
