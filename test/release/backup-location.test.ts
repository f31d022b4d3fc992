/** Continues the location that scripts/record-backup-location.ts has recorded. */
import { expect } from 'chai';
import { rmSync } from 'node:fs';
import { join } from 'node:path';
import * as prune from '../../src/backup/retention/prune.js';
import * as repositories from '../../src/backup/format/repository.js';
import { DirectoryStore } from '../../src/backup/stores/store.js';
import * as verify from '../../src/backup/format/verify.js';
import * as writer from '../../src/backup/writing/write-backup.js';
import { readRestored } from '../processes/support/restored-cluster.js';
import { BackedUpQueue, jobBytes, recordedRounds, type BackupCode } from './backed-up-queue.js';
import { formatArchiveName } from './recorded-clusters.js';
import { unpackArchive } from './recorded-directory.js';

const current: BackupCode = { ...prune, ...repositories, ...writer };

describe('a backup location that 0.4.0 has written', function () {
  this.timeout(120_000);
  const queue = new BackedUpQueue();
  let directory: string;
  let store: DirectoryStore;

  before(() => {
    directory = unpackArchive(formatArchiveName('0.4.0', 'backup-location'));
    store = new DirectoryStore(join(directory, 'backup'));
    for (let round = 0; round < recordedRounds; round++) queue.writeRound();
  });
  after(() => {
    rmSync(directory, { recursive: true });
  });

  async function verifyBackups(): Promise<void> {
    const repository = new repositories.BackupRepository(store);
    const names = await repository.listCompleteBackups();
    expect(names).to.have.length(2);
    for (const name of names) await verify.verifyBackup(repository, await repository.read(name));
  }

  async function countPackBytes(): Promise<number> {
    return [...(await store.list('data')).values()].reduce((sum, bytes) => sum + bytes, 0);
  }

  const expectRestore = (target: string): Promise<void> =>
    readRestored(store.name, join(directory, target), async (client) => {
      for (const [key, value] of queue.values) {
        const { kv } = await client.get({ key: Buffer.from(key) });
        expect(Buffer.from(kv?.value ?? []).equals(value), key).to.equal(true);
      }
    });

  // Each test continues with the location that the previous one has left.
  it('is complete, and can be restored', async () => {
    await verifyBackups();
    await expectRestore('as-recorded');
  });

  it('D560: shrinks, and can still be restored', async () => {
    expect(await countPackBytes()).to.be.above(8 * jobBytes);
    await queue.backUpRounds(current, store, 2);
    expect(await countPackBytes()).to.be.below(3 * jobBytes);
    await verifyBackups();
    await expectRestore('shrunk');
  });
});
