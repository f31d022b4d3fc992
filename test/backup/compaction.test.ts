import { expect } from 'chai';
import { choosePacksToRewrite } from '../../src/backup/writing/compaction.js';
import { decompressBlocks, saltBytes } from '../../src/backup/format/packs.js';
import { verifyBackup } from '../../src/backup/format/verify.js';
import type { WrittenBackup } from '../../src/backup/writing/write-backup.js';
import { summarizeBackup } from '../../src/cli/backup/repository-commands.js';
import { RecordCursor } from '../../src/shard/export/backup-records.js';
import { SimRandom } from '../sim/random.js';
import { cases } from '../support/cases.js';
import { intervalMs, keep, SimulatedSite } from './support/simulated-site.js';

const dayMs = 86_400_000;
/** At full size, the rounds span more than two months. */
const rounds = cases(200);

/** Each pattern makes the writes between two backups. */
const patterns: Record<string, (site: SimulatedSite, round: number, random: SimRandom) => void> = {
  'a queue beside small keys that rarely change': (site, round) => {
    site.put('{queue}job', 20_000);
    for (let n = 0; n < 6; n++) site.put(`{${(6 * round + n) % 60}}${round % 30}`, 20);
  },
  'scattered overwrites': (site, round, random) => {
    for (let n = 0; n < 64; n++)
      if (round === 0 || random.chance(0.1)) site.put(`{${n % 16}}${n}`, 500);
  },
  'bulk loads that are mostly deleted again': (site, round) => {
    for (let n = 0; n < 80; n++)
      if (round % 50 === 0) site.put(`{${n % 8}}${n}`, 500);
      else if (round % 50 === 3 && n >= 8) site.delete(`{${n % 8}}${n}`);
  },
  'rare deletions from data at rest': (site, round) => {
    if (round === 0) for (let n = 0; n < 120; n++) site.put(`{${n % 24}}${n}`, 300);
    else if (round % 40 === 1) site.delete(`{${round % 24}}${round % 120}`);
  },
};

/** Returns the change numbers of all values in a pack, whether or not any backup uses them. */
async function listStoredChanges(pack: Buffer): Promise<readonly number[]> {
  const changes: number[] = [];
  for await (const block of decompressBlocks(pack.subarray(saltBytes), ''))
    for (const record = new RecordCursor(block); record.advance();)
      if (!record.isTombstone) changes.push(record.change);
  return changes;
}

describe('the compaction of backups', function () {
  this.timeout(600_000);
  let site: SimulatedSite;
  beforeEach(() => {
    site = new SimulatedSite();
  });
  const create = (): Promise<WrittenBackup> =>
    site.takeBackup(site.repository, { since: 'latest' });

  for (const [name, write] of Object.entries(patterns))
    it(`D560, D561: bounds the size and the age of garbage despite outages and kills, with ${name}`, async () => {
      const { repository, clock } = site;
      const random = new SimRandom(1);
      const dataBytes: number[] = [];
      let scheduler = site.start();
      for (let round = 0; round < rounds; round++) {
        write(site, round, random);
        clock.jump(intervalMs);
        while (random.chance(0.15)) {
          clock.jump(await site.runInterrupted(scheduler, () => random.chance(0.3)));
          if (random.chance(0.5)) scheduler = site.start();
          // The next backup is due even if the interrupted one had stored its manifest.
          clock.jump(intervalMs);
        }
        await scheduler.runRound();
        expect(site.lastReport, `round ${round}`).to.include({
          takenMs: clock.wallMs(),
          failure: '',
        });
        const manifest = await repository.read();
        const { bytes, fileBytes } = summarizeBackup(manifest);
        dataBytes.push(bytes);
        // A chain is cleaned by the backup after the one that has made it obsolete.
        expect(fileBytes, `round ${round}`).to.be.at.most(4 * Math.max(...dataBytes.slice(-2)));
        expect(site.countPackBytes()).to.be.at.most(
          4 * keep * Math.max(...dataBytes.slice(-keep - 1)),
        );
        if (round % 5 !== 4) continue;
        const sums = site.takeCut().sources.map(({ metadata }) => metadata.shardSum);
        expect(manifest.slots.map(({ sum }) => sum)).to.have.members(sums);
        const names = await repository.listCompleteBackups();
        const retained = await Promise.all(names.map((each) => repository.read(each)));
        for (const backup of retained) await verifyBackup(repository, backup);
        const used = new Set(retained.flatMap(({ packs }) => packs.map(({ sha256 }) => sha256)));
        expect([...(await site.store.list('data')).keys()]).to.have.members([...used]);
        const goneBeforeMs = (retained[0]?.takenMs ?? 0) - 28 * dayMs - 2 * intervalMs;
        for (const [, pack] of site.listPacks())
          for (const change of await listStoredChanges(pack))
            expect(site.deletedMs.get(change) ?? Infinity, `round ${round}`).to.be.above(
              goneBeforeMs,
            );
      }
    });

  /** Takes a backup, and then makes most of each pack obsolete. */
  async function createSparsePacks(): Promise<void> {
    for (let n = 0; n < 40; n++) site.put(`key${n}`, n % 2 === 0 ? 2000 : 20);
    await create();
    for (let n = 0; n < 40; n += 2) site.delete(`key${n}`);
  }

  it('D560: frees mostly unused packs without reading their slots from the cluster', async () => {
    await createSparsePacks();
    const { manifest, copied } = await create();
    expect(copied.filter(({ keys }) => keys > 0)).to.eql([]);
    expect(summarizeBackup(manifest).fileBytes).to.be.below(4000);
    await verifyBackup(site.repository, manifest);
    site.clock.jump(100 * dayMs);
    expect((await create()).writtenBytes).to.equal(0);
  });

  it('copies slots from the cluster if the pack that it rewrites is damaged', async () => {
    await createSparsePacks();
    for (const [, pack] of site.listPacks()) pack.fill(0, pack.length >> 1);
    const { manifest } = await create();
    await verifyBackup(site.repository, manifest);
    expect(await site.repository.assessBackups()).to.eql({
      lastGood: manifest,
      damaged: [manifest.base],
    });
  });

  it('merges small packs once per period, and leaves full ones alone', async () => {
    for (let n = 0; n < 4; n++) site.put(`key${n}`, n < 2 ? 20 : 5000);
    const { packs, slots } = (await create()).manifest;
    const count = (untilMs: number): number =>
      choosePacksToRewrite([...packs.entries()], slots, { sinceMs: 0, untilMs }, 16_000).size;
    expect([count(0), count(14 * dayMs)]).to.eql([0, 2]);
  });
});
