/**
 * Orders the events of a migrating slot for a watch that follows several shards.
 *
 * A slot is in transit for a watcher between the source's `handover` and the target's `activate`.
 * The watcher may pass an `activate` only if the slot is in transit, so it has all the slot's events
 * from the source before the first one from the target. Waiting cannot deadlock, because every
 * handover happened before its activation.
 */
import type { Mark } from '../shard/history/shard-event.js';

/** Consecutive slots on their way to one shard. */
export interface TransitRun {
  readonly first: number;
  readonly last: number;
  readonly target: number;
}

/**
 * The runs in slot order. They stay run-length encoded as in a token, so that a short token cannot
 * expand to much memory. The lists are immutable, so that watchers share them.
 */
export type SlotsInTransit = readonly TransitRun[];

export const noSlotsInTransit: SlotsInTransit = [];

export type Passage =
  | {
      readonly kind: 'passed';
      readonly inTransit: SlotsInTransit;
      readonly targets: ReadonlySet<number>;
    }
  /** The handover on shard `source` must be delivered first. */
  | { readonly kind: 'blocked'; readonly source: number };

/** Caches `passMarks`, because thousands of watchers usually call it with the same arguments. */
const knownPassages = new WeakMap<readonly Mark[], Map<SlotsInTransit, Passage>>();

/** Returns the effect of the marks of one log entry of `shard`. */
export function passMarks(before: SlotsInTransit, shard: number, marks: readonly Mark[]): Passage {
  const known = knownPassages.get(marks) ?? new Map<SlotsInTransit, Passage>();
  const passage = known.get(before) ?? computePassage(before, shard, marks);
  knownPassages.set(marks, known.set(before, passage));
  return passage;
}

function computePassage(before: SlotsInTransit, shard: number, marks: readonly Mark[]): Passage {
  const after = [...before];
  for (const mark of marks) {
    // For keys that it does not cover, a watcher may read `activate` before `handover`, which
    // leaves a stale entry. That entry is dropped when the keys are unpinned.
    if (mark.kind === 'unpin') removeSlot(after, mark.pin.slot);
    if (mark.kind !== 'handover' && mark.kind !== 'activate') continue;
    const target = removeSlot(after, mark.slot);
    if (mark.kind === 'handover') addSlot(after, mark.slot, mark.shard);
    else if (target !== shard) return { kind: 'blocked', source: mark.shard };
  }
  const inTransit = after.length === 0 ? noSlotsInTransit : after;
  return { kind: 'passed', inTransit, targets: new Set(after.map(({ target }) => target)) };
}

/** Removes a slot from the runs. Returns its target, or undefined if it was not in transit. */
function removeSlot(runs: TransitRun[], slot: number): number | undefined {
  const at = runs.findLastIndex(({ first }) => first <= slot);
  const run = runs[at];
  if (run === undefined || run.last < slot) return undefined;
  const parts = [
    { ...run, last: slot - 1 },
    { ...run, first: slot + 1 },
  ];
  runs.splice(at, 1, ...parts.filter(({ first, last }) => first <= last));
  return run.target;
}

/** Adds a slot that is in no run, and joins it with its neighbors if they have the same target. */
function addSlot(runs: TransitRun[], slot: number, target: number): void {
  let at = runs.findLastIndex(({ first }) => first < slot) + 1;
  const [below, above] = [runs[at - 1], runs[at]];
  const run = { first: slot, last: slot, target };
  if (above?.first === slot + 1 && above.target === target) {
    run.last = above.last;
    runs.splice(at, 1);
  }
  if (below?.last === slot - 1 && below.target === target) {
    run.first = below.first;
    runs.splice(--at, 1);
  }
  runs.splice(at, 0, run);
}
