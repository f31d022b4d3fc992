/**
 * Verifies that a backup can be restored, by reading its packs and comparing each slot with the
 * manifest.
 */
import { Unhealthy } from '../command-errors.js';
import type { BackupFolder } from './repository.js';
import { groupBy, type Manifest, type StoredSlot } from './manifest.js';
import { expandBlocks, packFolder, readCheckedPack, requirePacks } from './packs.js';
import { addContent, contentOf, noContent, type Content } from './records.js';

/**
 * Verifies all slots of a backup. Rejects with an Unhealthy error that names what is missing or
 * damaged.
 */
export function checkBackup(
  folder: BackupFolder,
  manifest: Manifest,
  onProgress?: (slots: number) => void,
): Promise<void> {
  return checkSlots(folder, manifest, manifest.slots, onProgress);
}

/**
 * Verifies the given slots, reading each of their packs once. For the other packs it checks only
 * existence and size.
 */
export async function checkSlots(
  { store }: BackupFolder,
  manifest: Manifest,
  slots: readonly StoredSlot[],
  onProgress: (slots: number) => void = () => undefined,
): Promise<void> {
  requirePacks(await store.list(packFolder), manifest.packs);
  const places = slots.flatMap((slot) => slot.places.map((place) => ({ slot, place })));
  const byPack = groupBy(places, ({ place: [pack] }) => pack);
  const found = new Map<StoredSlot, Content>();
  for (const [index, { sha256 }] of manifest.packs.entries()) {
    const inPack = byPack.get(index);
    if (inPack === undefined) continue;
    const pack = await readCheckedPack(store, sha256);
    for (const { slot, place } of inPack) {
      const [, from, length] = place;
      for await (const block of expandBlocks(pack.subarray(from, from + length), sha256))
        found.set(slot, addContent(found.get(slot) ?? noContent, contentOf(block)));
    }
    onProgress(found.size);
  }
  for (const slot of slots) {
    const content = found.get(slot) ?? noContent;
    const { keys, bytes, sum } = slot;
    if (content.keys !== keys || content.bytes !== bytes || content.sum !== sum)
      throw new Unhealthy(
        `slot ${slot.slot} of backup ${manifest.id} has ${content.keys} keys, and should have ${keys} with the same ` +
          'content: use another backup, and check the disk that holds the backups',
      );
  }
  onProgress(slots.length);
}
