/**
 * A consistent cut of the primary, which tells a planned promotion where the logs end. Each leader
 * confirms its part with a quorum, so the cut has every write that was acknowledged before it began.
 *
 * Invariant (D782): a point that has reached the cut has all writes of the cut. No clock is involved.
 */
import assert from 'node:assert/strict';
import { KeyKind } from '../../../storage/index.js';
import { noBytes } from '../../runtime/bytes.js';
import { groupBy } from '../../runtime/collections.js';
import { decodeValue, type StoredValue } from '../../shard/apply/codecs/value-codec.js';
import { pinCoversKey } from '../../slots/pins.js';
import { slotOf } from '../../slots/slot.js';
import { rpc } from '../../wire/rpc.js';
import { takeClusterSnapshot, type ClusterAccess } from '../cut/cut.js';
import type { ChosenSlot } from '../cut/cut-slots.js';
import { readSnapshot, type OpenSnapshot } from '../cut/open-snapshots.js';
import { findHashSlot } from '../format/manifest.js';
import type { ShardPosition } from '../format/point-file.js';
import { decodeRecords } from '../format/records.js';
import type { PointSlot } from '../format/slot-table.js';
import type { PointState } from '../points/point-state.js';
import { toManifestEntry } from '../writing/write-backup.js';

/** An attempt fails if it coincides with the cut of a restore point, so there are more than for a backup. */
const cutAttemptsMax = 8;

type CutSlot = ChosenSlot<OpenSnapshot>;
type SlotEnd = Pick<PointSlot, 'slot' | 'pin' | 'change'>;

export interface PrimaryCut {
  readonly shards: readonly ShardPosition[];
  readonly slots: readonly SlotEnd[];
  /** Returns the change number of the slot that holds a key. The cut has the key's writes up to this revision. */
  findChange(key: Uint8Array): number;
  /** Returns the value that a key has in the cut, even if it has expired. */
  readValue(key: Uint8Array): Promise<StoredValue | undefined>;
  close(): Promise<void>;
}

/**
 * Log indexes can be compared only within one generation of one shard, and a split or a merge changes
 * the shards. So the change numbers are compared too, which travel with their slots and never decrease (D20).
 */
export function hasReached(
  { point, slots }: PointState,
  cut: Pick<PrimaryCut, 'shards' | 'slots'>,
): boolean {
  const positions = new Map(point.shards.map((position) => [position.shard, position]));
  const hasLog = ({ shard, generation, index }: ShardPosition): boolean => {
    const own = positions.get(shard);
    return own === undefined || (own.generation === generation && own.index >= index);
  };
  const hasChanges = (slot: SlotEnd): boolean => {
    const own = slots.get(slot.slot);
    // Without the pin, its keys are in their hash slot. Another pin may have taken its number.
    const isSame = own?.pin?.key === slot.pin?.key && own?.pin?.isPrefix === slot.pin?.isPrefix;
    return ((isSame ? own : slots.get(findHashSlot(slot)))?.change ?? 0) >= slot.change;
  };
  return cut.shards.every(hasLog) && cut.slots.every(hasChanges);
}

/** Pauses the primary's writes as briefly as a restore point does. The caller must close the cut. */
export async function takePrimaryCut(access: ClusterAccess): Promise<PrimaryCut> {
  const limits = { attemptsMax: cutAttemptsMax, view: { forPoint: true } };
  const cut = await takeClusterSnapshot(access, false, limits);
  const byHashSlot = groupBy(cut.slots, ({ metadata }) => findHashSlot(toManifestEntry(metadata)));
  const findSlot = (key: Uint8Array): CutSlot | undefined =>
    byHashSlot
      .get(slotOf(key))
      ?.findLast(({ metadata: { pin } }) => pin === undefined || pinCoversKey(pin, key));
  return {
    shards: cut.snapshots.map(({ shard, journal, logTimeMs }) => {
      assert(journal, 'a cluster that has restore points reports its log positions');
      return { shard, generation: journal.generation, index: journal.appliedIndex, logTimeMs };
    }),
    slots: cut.slots.map(({ metadata }) => toManifestEntry(metadata)),
    findChange: (key) => findSlot(key)?.metadata.change ?? 0,
    readValue: async (key) => {
      const slot = findSlot(key);
      return slot && (await readValue(access, slot, key));
    },
    close: () => cut.close(),
  };
}

async function readValue(
  access: ClusterAccess,
  { snapshot, metadata }: CutSlot,
  key: Uint8Array,
): Promise<StoredValue | undefined> {
  for (let after = encodeCursorBefore(key); ;) {
    const request = { slots: [metadata.slot], after };
    const [part] = (await readSnapshot(access, snapshot, rpc.readView, request)).parts;
    if (part === undefined) throw new Error("a node's reply lacks the requested slot");
    for (const record of decodeRecords(part.records)) {
      const order = record.kind === KeyKind.value ? Buffer.compare(record.key, key) : 1;
      if (order >= 0) return order === 0 ? decodeValue(record.stored) : undefined;
    }
    if (part.end) return undefined;
    after = part.next;
  }
}

/** Returns a cursor shortly before a key, because one slot can hold gigabytes. A cursor is a record's kind and key (slot-export.ts). */
function encodeCursorBefore(key: Uint8Array): Uint8Array {
  const last = key.at(-1) ?? 0;
  return Buffer.concat([
    Buffer.of(KeyKind.value),
    key.subarray(0, -1),
    last === 0 ? noBytes : Buffer.of(last - 1),
  ]);
}
