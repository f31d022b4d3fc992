import { expect } from 'chai';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import * as prune from '../../src/backup/retention/prune.js';
import * as repositories from '../../src/backup/format/repository.js';
import { DirectoryStore } from '../../src/backup/stores/store.js';
import * as verify from '../../src/backup/format/verify.js';
import * as writer from '../../src/backup/writing/write-backup.js';
import { SimulatedSite } from '../backup/support/simulated-site.js';
import { readRestored } from '../processes/support/restored-cluster.js';
import { loadRelease } from './released-versions.js';

const current = { ...prune, ...repositories, ...verify, ...writer };
type BackupCode = typeof current;

describe('a backup location that 0.4.0 has written', function () {
  this.timeout(120_000);
  const jobBytes = 100_000;
  const directory = mkdtempSync(join(tmpdir(), 'quorate-backup-'));
  const store = new DirectoryStore(join(directory, 'backup'));
  const site = new SimulatedSite();
  const values = new Map<string, Uint8Array>();
  let released: BackupCode;

  before(async function () {
    const server = pathToFileURL((await loadRelease(this, '0.4.0')).server);
    const modules = ['prune', 'repository', 'verify', 'write-backup'].map(
      (name): Promise<unknown> => import(new URL(`backup/${name}.js`, server).href),
    );
    released = Object.assign({}, ...(await Promise.all(modules))) as BackupCode;
  });
  after(() => {
    rmSync(directory, { recursive: true });
  });

  /** Backs up a queue beside keys that never change, and returns the size of the location. */
  async function runRounds(code: BackupCode, rounds: number): Promise<number> {
    const repository = new code.BackupRepository(store);
    for (let round = 0; round < rounds; round++) {
      // A new slot for each job puts it into one pack with the new keys.
      for (const [key, { length }] of values)
        if (length === jobBytes) values.set(key, site.put(key, 1));
      for (let n = 0; n < 12; n++) {
        const key = `key${values.size}`;
        values.set(key, site.put(key, n === 0 ? jobBytes : 10));
      }
      await code.writeBackup(repository, site.takeCut(), { since: 'latest' });
      await code.pruneBackups(repository, 2);
    }
    for (const reader of [current, released]) {
      const read = new reader.BackupRepository(store);
      for (const name of await read.listCompleteBackups())
        await reader.verifyBackup(read, await read.read(name));
    }
    return [...(await store.list('data')).values()].reduce((sum, bytes) => sum + bytes, 0);
  }

  it('D560: shrinks, stays readable for 0.4.0, and can be restored', async () => {
    expect(await runRounds(released, 20)).to.be.above(8 * jobBytes);
    expect(await runRounds(current, 2)).to.be.below(3 * jobBytes);
    await readRestored(store.name, join(directory, 'restored'), async (client) => {
      for (const [key, value] of values) {
        const { kv } = await client.get({ key: Buffer.from(key) });
        expect(Buffer.from(kv?.value ?? []).equals(value), key).to.equal(true);
      }
    });
  });
});
