/** A model of a queue beside keys that never change, whose backups leave mostly garbage in their packs. */
import type * as repositories from '../../src/backup/format/repository.js';
import type * as prune from '../../src/backup/retention/prune.js';
import type * as writer from '../../src/backup/writing/write-backup.js';
import type { DirectoryStore } from '../../src/backup/stores/store.js';
import { SimulatedSite } from '../backup/support/simulated-site.js';

export type BackupCode = typeof prune & typeof repositories & typeof writer;

export const jobBytes = 40_000;
/** The recorded location has had this many rounds, each with a backup and a prune. */
export const recordedRounds = 20;

/** The content depends only on the number of rounds, so a test can continue a recorded location. */
export class BackedUpQueue {
  readonly values = new Map<string, Uint8Array>();
  private readonly site = new SimulatedSite();

  /** Finishes the last job, and adds another one with some small keys. */
  writeRound(): void {
    const { values, site } = this;
    // A new slot for each job puts it into one pack with the new keys.
    for (const [key, { length }] of values)
      if (length === jobBytes) values.set(key, site.put(key, 1));
    for (let n = 0; n < 12; n++) {
      const key = `key${values.size}`;
      values.set(key, site.put(key, n === 0 ? jobBytes : 10));
    }
  }

  async backUpRounds(code: BackupCode, store: DirectoryStore, rounds: number): Promise<void> {
    const repository = new code.BackupRepository(store);
    for (let round = 0; round < rounds; round++) {
      this.writeRound();
      await code.writeBackup(repository, this.site.takeCut(), { since: 'latest' });
      await code.pruneBackups(repository, 2);
    }
  }
}
