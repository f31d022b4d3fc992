/**
 * What a crash between a batch and its range clears has left (rule D26), or a snapshot taken there has
 * brought along: dead instances of slots that migrated, change indexes and tombstones of migrations
 * that ended. Cleared before anything else is applied, so that replicas stay equal, byte for byte.
 */
import {
  instanceRange,
  KeyKind,
  kindRange,
  slotRange,
  type Engine,
  type KeyRange,
} from '../../../storage/index.js';
import type { Pause } from '../../observe/time-slice.js';
import type { Slot } from '../../slots/slot.js';
import { getChangeRange } from './change-index.js';
import { SlotOwnership, type SlotState } from './slot-state.js';

/** Last slot of a pin; the machine's own keys follow. */
const lastSlot = 0xfffd;

export interface ReplicaStorage {
  readonly engine: Engine;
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
      ([, { lastEndedMigration: ended, migration }]) => ended === 0 && migration === undefined,
    )
  )
    return;
  for (const gap of listOrphanedRanges(prefix, known)) {
    if (await hasAnyKey(engine, gap)) await engine.clear(gap);
    await pause();
  }
}

/**
 * Everything of all slots but what is alive: records and indexes of the slots that are here, and what
 * their states need. A slot of which nothing was ever said has nothing either.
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
  yield { start, end: slotRange(prefix, lastSlot).end };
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

async function hasAnyKey(engine: Engine, { start, end }: KeyRange): Promise<boolean> {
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
