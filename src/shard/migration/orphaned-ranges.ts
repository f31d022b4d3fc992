/**
 * Crash recovery for range deletions. Ranges are cleared after their batch is written,
 * so a crash or a snapshot in between leaves orphaned data: for example, the records of a slot that
 * migrated away, or the change index and tombstones of an ended migration. This data is cleared
 * before the next entry is applied, so that replicas stay byte-identical.
 */
import {
  isStateDamaged,
  instanceRange,
  KeyKind,
  kindRange,
  slotRange,
  stateMachineRange,
  type Engine,
  type EngineTask,
  type KeyRange,
} from '../../../storage/index.js';
import type { Pause } from '../../runtime/time-slice.js';
import type { Slot } from '../../slots/slot.js';
import { getChangeRange } from './change-index.js';
import { SlotOwnership, type SlotState } from './slot-state.js';

/**
 * The highest slot number in use, including pins (extra slots for hot keys). The state machine's
 * own keys sort after it.
 */
const highestSlotNumber = 0xfffd;

/** A shard has a gap for each slot. Looking into one takes a seek, which reads a block of this size. */
const gapReadBytes = 16 * 1024;
const gapsPerTask = 256;

export interface ReplicaStorage {
  readonly engine: Engine;
  /** The prefix of all engine keys of this replica. */
  readonly prefix: Uint8Array;
}

export async function clearOrphanedData(
  { engine, prefix }: ReplicaStorage,
  slots: ReadonlyMap<Slot, SlotState>,
  pause: Pause,
): Promise<void> {
  const known = [...slots].toSorted(([a], [b]) => a - b);
  if (
    known.every(
      ([, { lastEndedMigration, migration }]) =>
        lastEndedMigration === 0 && migration === undefined,
    )
  )
    return;
  const range = stateMachineRange(prefix);
  const clearGaps = async (gaps: readonly KeyRange[]): Promise<void> => {
    // A few gaps do not justify the start of a worker thread.
    const bytes = known.length < gapsPerTask ? 0 : gaps.length * gapReadBytes;
    const options = { range, writtenRanges: [], bytes };
    const occupied = await engine
      .runTask(selectOccupiedRanges, gaps, options)
      .catch((error: unknown) => {
        if (!isStateDamaged(error)) throw error;
        // No gap has live data, so those that cannot be read can be cleared unseen.
        return gaps;
      });
    for (const gap of occupied) {
      await engine.clear(gap);
      await pause();
    }
    await pause();
  };
  const gaps: KeyRange[] = [];
  for (const gap of listOrphanedRanges(prefix, known))
    if (gaps.push(gap) === gapsPerTask) await clearGaps(gaps.splice(0));
  await clearGaps(gaps);
}

/** Returns those of the ascending ranges that hold a key. */
export const selectOccupiedRanges: EngineTask<readonly KeyRange[], readonly KeyRange[]> = {
  module: import.meta.url,
  name: 'selectOccupiedRanges',
  run: (reader, ranges) =>
    ranges.filter((range) => reader.read(range)[Symbol.iterator]().next().done !== true),
};

/**
 * Lists the gaps between the live ranges of the slots on this shard. A slot without a stored state
 * has no data, so it has no live range.
 */
function* listOrphanedRanges(
  prefix: Uint8Array,
  slots: readonly (readonly [Slot, SlotState])[],
): Generator<KeyRange> {
  let { start } = slotRange(prefix, 0);
  for (const [slot, state] of slots) {
    if (state.ownership === SlotOwnership.absent) continue;
    for (const alive of listLiveRanges(prefix, slot, state)) {
      if (Buffer.compare(start, alive.start) < 0) yield { start, end: alive.start };
      start = alive.end;
    }
  }
  yield { start, end: slotRange(prefix, highestSlotNumber).end };
}

function listLiveRanges(prefix: Uint8Array, slot: Slot, state: SlotState): readonly KeyRange[] {
  const slotInstance = { slot, instance: state.instance };
  const data = {
    start: instanceRange(prefix, slotInstance).start,
    end: kindRange(prefix, slotInstance, KeyKind.garbage).end,
  };
  const migrationRange = findMigrationRange(prefix, slotInstance, state);
  return migrationRange === undefined ? [data] : [data, migrationRange];
}

function findMigrationRange(
  prefix: Uint8Array,
  slotInstance: { readonly slot: Slot; readonly instance: number },
  { ownership, migration }: SlotState,
): KeyRange | undefined {
  switch (ownership) {
    case SlotOwnership.exporting:
    case SlotOwnership.frozen:
    case SlotOwnership.handedOver:
      return getChangeRange(prefix, slotInstance, migration?.id ?? 0);
    case SlotOwnership.importing:
    case SlotOwnership.ready:
      return kindRange(prefix, slotInstance, KeyKind.tombstone);
    default:
      return undefined;
  }
}

export async function hasAnyKey(engine: Engine, { start, end }: KeyRange): Promise<boolean> {
  const iterator = engine.iterate({
    start,
    end,
    pageBytesMax: 1,
    pageLengthMax: 1,
    keysOnly: true,
  });
  try {
    return (await iterator.next()).length > 0;
  } finally {
    await iterator.close();
  }
}
