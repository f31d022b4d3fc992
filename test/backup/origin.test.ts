import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import { isSameCluster } from '../../src/backup/format/origin.js';
import { pruneBackups } from '../../src/backup/retention/prune.js';
import { BackupRepository, manifestPath } from '../../src/backup/format/repository.js';
import type { Cut } from '../../src/backup/cut/slot-source.js';
import { verifyBackup } from '../../src/backup/format/verify.js';
import { writeBackup } from '../../src/backup/writing/write-backup.js';
import { createFakeCut, createStringRecord } from './support/fake-cut.js';
import { MemoryStore } from './support/memory-store.js';

/** Returns the cut of a cluster 'prod' whose only key has been written `change` times. */
function createCut(change: number, identity?: string): Cut {
  const slot = { slot: 15_495, change, chunks: [[createStringRecord('a', `${change}`, change)]] };
  const { identity: _, ...cut } = createFakeCut(change === 0 ? [] : [slot], 'prod');
  return identity === undefined ? cut : { ...cut, identity };
}

describe('the backups of a lost cluster', () => {
  let store: MemoryStore;
  let repository: BackupRepository;
  let warnings: string[];
  beforeEach(() => {
    [store, warnings] = [new MemoryStore(), []];
    repository = new BackupRepository(store, (line) => warnings.push(line));
  });

  const create = async (cut: Cut, since?: string): Promise<string> =>
    (await writeBackup(repository, cut, { since })).manifest.id;

  /** Adds an empty backup without any check, as an earlier version or a copy of files would. */
  async function addEmpty(identity?: string): Promise<string> {
    const elsewhere = new BackupRepository(new MemoryStore());
    const { manifest } = await writeBackup(elsewhere, createCut(0, identity));
    const id = await repository.beginBackup();
    await repository.commit({ ...manifest, id });
    return id;
  }

  it('D220: get no successor from a new cluster with the same id', async () => {
    await create(createCut(5, 'prod/old'));
    const before = [...store.files.keys()];
    for (const since of [undefined, 'latest'])
      for (const change of [0, 5, 9])
        await rejects(
          create(createCut(change, 'prod/new'), since),
          /cluster 'prod\/old', and this is cluster 'prod\/new'.*backup restore/,
        );
    expect([...store.files.keys()]).to.deep.equal(before);
  });

  it('D220: if they have no identity, are continued only by a cluster that has their writes', async () => {
    await create(createCut(5));
    for (const change of [0, 4])
      await rejects(create(createCut(change, 'prod/new')), /does not continue backup/);
    const restored = { ...createCut(1e9, 'restored/new'), clusterId: 'restored' };
    await rejects(create(restored), /also for a restored one/);
    await create(createCut(5, 'prod/old'), 'latest');
    expect((await repository.read()).identity).to.equal('prod/old');
  });

  it('are continued after a forced recovery has lost writes', async () => {
    const old = await create(createCut(5, 'prod/old'));
    await create(createCut(3, 'prod/old'), 'latest');
    expect((await pruneBackups(repository, 1)).backups).to.deep.equal([old]);
  });

  it('are continued after a pin was removed', () => {
    const pinned = { clusterId: 'prod', slots: [{ slot: 16_384, change: 7 }] };
    expect(isSameCluster(pinned, { ...pinned, slots: [] })).to.equal(true);
  });

  for (const old of ['prod/old', undefined])
    for (const successor of ['prod/new', undefined])
      it(`D220: with ${old ?? 'no identity'} are not pruned for backups with ${successor ?? 'no identity'}`, async () => {
        const real = [await create(createCut(4, old)), await create(createCut(5, old))];
        const [empty] = [await addEmpty(successor), await addEmpty(successor)];
        expect((await pruneBackups(repository, 1)).backups).to.deep.equal([empty]);
        for (const name of real) await verifyBackup(repository, await repository.read(name));
        expect(warnings.filter((line) => line.includes('another cluster'))).to.have.length(2);
      });

  it('D220: without an identity are pruned except the last, which another cluster may have overtaken', async () => {
    const [first, last] = [await create(createCut(4)), await create(createCut(5))];
    await create(createCut(9, 'prod/new'));
    expect((await pruneBackups(repository, 1)).backups).to.deep.equal([first]);
    expect(warnings.join()).to.contain(`remove ${manifestPath(last)}`);
  });
});
