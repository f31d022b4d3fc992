/**
 * Verifies that a backup can be restored, by reading its packs and comparing each slot with the
 * manifest.
 */
import { crc32 } from 'node:zlib';
import { groupBy } from '../../runtime/collections.js';
import { Unhealthy } from '../../runtime/command-errors.js';
import type { BackupRepository } from './repository.js';
import type { Extent, Manifest, ManifestSlot, Pack } from './manifest.js';
import {
  decompressBlocks,
  listPacks,
  packDirectory,
  readAndVerifyPack,
  requirePacks,
} from './packs.js';
import { addTotals, areTotalsEqual, computeTotals, emptyTotals } from './records.js';
import type { RecordTotals } from './records.js';
import { SlotChainReader } from './slot-chain-reader.js';
import { hasContent } from '../stores/reread.js';
import type { BackupStore } from '../stores/store.js';

/** Thrown if the packs of a backup are intact, but a slot's content differs from the manifest. */
export class ContentMismatch extends Unhealthy {}

/**
 * Verifies all slots of a backup. Rejects with an Unhealthy error that names what is missing or
 * damaged.
 */
export async function verifyBackup(
  { store }: BackupRepository,
  manifest: Manifest,
  onProgress: (slots: number) => void = () => undefined,
): Promise<void> {
  const { packs, slots } = manifest;
  requirePacks(await listPacks(store, packs), packs);
  const found = new Map<ManifestSlot, RecordTotals>();
  const countBlock = (slot: ManifestSlot, block: Buffer): void => {
    found.set(slot, addTotals(found.get(slot) ?? emptyTotals, computeTotals(block)));
    onProgress(found.size);
  };
  const copies = slots.filter(({ increments }) => increments === undefined);
  await readPacks(store, [...packs.entries()], copies, countBlock);
  // A chain spans several packs, so it is read again, and merged as a restore would merge it.
  const chains = slots.filter(({ increments }) => increments !== undefined);
  const reader = new SlotChainReader(store, packs, chains);
  for (const slot of chains) for await (const block of reader.read(slot)) countBlock(slot, block);
  for (const slot of slots) {
    const content = found.get(slot) ?? emptyTotals;
    if (!areTotalsEqual(content, slot))
      throw new ContentMismatch(
        `slot ${slot.slot} of backup ${manifest.id} has ${content.keys} keys, and should have ${slot.keys} with the same ` +
          'content: use another backup, and check the disk that holds the backups',
      );
  }
  onProgress(slots.length);
}

/** A whole copy or an increment that a new backup has written. */
export interface WrittenRun {
  readonly slot: number;
  readonly places: readonly Extent[];
  /** The CRC-32 of the records before compression. */
  readonly crc: number;
}

/**
 * Verifies that the new packs of a backup return what was written. For the packs that it shares
 * with its base, checks only existence and size.
 */
export async function verifyWrittenRuns(
  { store }: BackupRepository,
  { id, packs }: Manifest,
  runs: readonly WrittenRun[],
): Promise<void> {
  requirePacks(await listPacks(store, packs), packs);
  const written = new Set(runs.flatMap(({ places }) => places.map(([pack]) => pack)));
  const newPacks = [...packs.entries()].filter(([index]) => written.has(index));
  const found = new Map<WrittenRun, number>();
  await readPacks(store, newPacks, runs, (run, block) => {
    found.set(run, crc32(block, found.get(run) ?? 0));
  });
  const damaged = runs.find((run) => (found.get(run) ?? 0) !== run.crc);
  if (damaged !== undefined)
    throw new Unhealthy(
      `slot ${damaged.slot} of backup ${id} differs from what was written: check the disk that holds the backups, ` +
        'and repeat the backup',
    );
}

/** Reads and verifies each pack once, and passes the blocks of `runs` in it to `onBlock`. */
async function readPacks<Run extends Pick<WrittenRun, 'places'>>(
  store: BackupStore,
  packsByIndex: readonly (readonly [number, Pack])[],
  runs: readonly Run[],
  onBlock: (run: Run, block: Buffer) => void,
): Promise<void> {
  const extents = runs.flatMap((run) => run.places.map((extent) => ({ run, extent })));
  const byPack = groupBy(extents, ({ extent: [pack] }) => pack);
  const [largest] = packsByIndex.toSorted(([, a], [, b]) => b.bytes - a.bytes)[0] ?? [];
  for (const [index, { sha256 }] of packsByIndex) {
    const pack = await readAndVerifyPack(store, sha256);
    if (index === largest) await verifyRangeRead(store, `${packDirectory}/${sha256}`, pack);
    for (const { run, extent } of byPack.get(index) ?? []) {
      const [, from, length] = extent;
      for await (const block of decompressBlocks(pack.subarray(from, from + length), sha256))
        onBlock(run, block);
    }
  }
}

/**
 * Checks that the store serves byte ranges, which a restore reads instead of whole files.
 * It reads all but the first byte of the largest pack, so no restore requests a longer range.
 * The error is not Unhealthy, because the backup itself is intact.
 */
async function verifyRangeRead(store: BackupStore, path: string, content: Buffer): Promise<void> {
  const part = { from: 1, length: content.length - 1 };
  if (!(await hasContent(store, path, content.subarray(1), part)))
    throw new Error(
      `${store.name} cannot serve a restore, because it returns ${path} correctly as a whole, but not in parts: ` +
        'check that the service and any proxy support range requests, or copy the files to another location',
    );
}
