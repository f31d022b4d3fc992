/** Reads the records of restore points in the way that a restore does. */
import { materializePoint } from '../../../src/backup/points/materialize.js';
import { withScratch } from '../../../src/backup/points/scratch.js';
import { surveyPoints } from '../../../src/backup/points/survey.js';
import type { BackupRepository } from '../../../src/backup/format/repository.js';
import { SlotChainReader } from '../../../src/backup/format/slot-chain-reader.js';

/** Returns the records of all slots at each restorable point, by the point's number. */
export async function restoreAllPoints(
  repository: BackupRepository,
): Promise<ReadonlyMap<number, Buffer>> {
  const restored = new Map<number, Buffer>();
  await withScratch(async (scratch) => {
    for (const { number, base } of await surveyPoints(repository)) {
      if (base === undefined) continue;
      const backup = await repository.readListedManifest(base.name);
      const state = await materializePoint(repository, backup, number, scratch);
      const { packs, slots } = state.manifest;
      const chunks: Uint8Array[] = [];
      for await (const chunk of new SlotChainReader(state.repository.store, packs, slots).readAll(
        slots,
      ))
        chunks.push(chunk);
      restored.set(number, Buffer.concat(chunks));
    }
  });
  return restored;
}
