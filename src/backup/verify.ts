/**
 * Verifies that a backup can be restored, by reading its packs and comparing each slot with the
 * manifest.
 */
import { Unhealthy } from '../command-errors.js';
import type { BackupRepository } from './repository.js';
import { groupBy, type Manifest, type ManifestSlot } from './manifest.js';
import { decompressBlocks, packDirectory, readAndVerifyPack, requirePacks } from './packs.js';
import { addTotals, computeTotals, emptyTotals, type RecordTotals } from './records.js';

/**
 * Verifies all slots of a backup. Rejects with an Unhealthy error that names what is missing or
 * damaged.
 */
export function verifyBackup(
  repository: BackupRepository,
  manifest: Manifest,
  onProgress?: (slots: number) => void,
): Promise<void> {
  return verifySlots(repository, manifest, manifest.slots, onProgress);
}

/**
 * Verifies the given slots, reading each of their packs once. For the other packs it checks only
 * existence and size.
 */
export async function verifySlots(
  { store }: BackupRepository,
  manifest: Manifest,
  slots: readonly ManifestSlot[],
  onProgress: (slots: number) => void = () => undefined,
): Promise<void> {
  requirePacks(await store.list(packDirectory), manifest.packs);
  const places = slots.flatMap((slot) => slot.places.map((place) => ({ slot, place })));
  const byPack = groupBy(places, ({ place: [pack] }) => pack);
  const found = new Map<ManifestSlot, RecordTotals>();
  for (const [index, { sha256 }] of manifest.packs.entries()) {
    const packExtents = byPack.get(index);
    if (packExtents === undefined) continue;
    const pack = await readAndVerifyPack(store, sha256);
    for (const { slot, place } of packExtents) {
      const [, from, length] = place;
      for await (const block of decompressBlocks(pack.subarray(from, from + length), sha256))
        found.set(slot, addTotals(found.get(slot) ?? emptyTotals, computeTotals(block)));
    }
    onProgress(found.size);
  }
  for (const slot of slots) {
    const content = found.get(slot) ?? emptyTotals;
    const { keys, bytes, sum } = slot;
    if (content.keys !== keys || content.bytes !== bytes || content.sum !== sum)
      throw new Unhealthy(
        `slot ${slot.slot} of backup ${manifest.id} has ${content.keys} keys, and should have ${keys} with the same ` +
          'content: use another backup, and check the disk that holds the backups',
      );
  }
  onProgress(slots.length);
}
