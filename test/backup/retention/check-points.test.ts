import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import type { Manifest } from '../../../src/backup/format/manifest.js';
import { encodePoint, pointPath } from '../../../src/backup/format/point-file.js';
import { pruneBackups } from '../../../src/backup/retention/prune.js';
import { crossCheck } from '../../../src/backup/retention/cross-check.js';
import { findPointDamage } from '../../../src/backup/retention/point-health.js';
import { verifyPoints, type VerifiedPoints } from '../../../src/backup/retention/verify-points.js';
import { scrubPeriodMs, scrubRepository } from '../../../src/backup/retention/scrub.js';
import { itWithAllCases } from '../../support/cases.js';
import { PointSite } from './point-site.js';

const { signal } = new AbortController();

describe('checking restore points', function () {
  this.timeout(120_000);
  let site: PointSite;
  beforeEach(() => {
    site = new PointSite();
  });

  const verify = async (): Promise<VerifiedPoints> =>
    verifyPoints(site.repository, await site.repository.read(), 'all');
  const scrub = (): ReturnType<typeof scrubRepository> =>
    scrubRepository(site.repository, site.nowMs + scrubPeriodMs, signal);

  function flipLastByte(path: string): void {
    const bytes = Buffer.from(site.store.files.get(path) ?? []);
    bytes.writeUInt8(bytes.readUInt8(bytes.length - 1) ^ 1, bytes.length - 1);
    site.store.files.set(path, bytes);
  }

  /** Writes enough keys for every sample of the slots to have some. */
  function fill(value: string): PointSite {
    for (let n = 0; n < 200; n++) site.put(`wide${n * n}`, value);
    return site;
  }

  const faults: Readonly<Record<string, () => unknown>> = {
    'a missing point': () => site.store.files.delete(pointPath(3)),
    'a damaged point': () => {
      flipLastByte(pointPath(3));
    },
    'a missing pack': async () => site.store.files.delete(await site.findPack(3)),
    'a damaged pack': async () => {
      flipLastByte(await site.findPack(3));
    },
    'a point of another log': async () => {
      const other = { ...(await site.log.read(3)), previousHash: 'a'.repeat(64) };
      site.store.files.set(pointPath(3), encodePoint(other).bytes);
    },
  };
  const checks = {
    verify: async () => (await verify()).problems,
    scrub: () => scrub().then(() => site.warnings),
    crossCheck: async () => {
      await crossCheck(site.repository, await site.repository.read(), signal);
      return site.warnings;
    },
  };
  for (const [fault, inject] of Object.entries(faults))
    it(`D714: marks ${fault} in every kind of check, until it is repaired`, async () => {
      for (const [name, check] of Object.entries(checks)) {
        site = new PointSite();
        await site.runRounds(2);
        const intact = new Map(site.store.files);
        await inject();
        expect((await check()).join(), name).to.include('point 3 cannot be read');
        expect(await site.restoreAll(), name).to.deep.equal([1, 2, 4, 5, 6]);
        expect(await findPointDamage(site.repository)).to.equal(
          'a file of point 3 has failed a check',
        );
        for (const [path, bytes] of intact) site.store.files.set(path, bytes);
        // The marker must be cleared even with credentials that may not delete.
        site.store.remove = () => Promise.reject(new Error('denied'));
        await check();
        expect(await findPointDamage(site.repository), name).to.equal(undefined);
      }
    });

  it('finds that the first points after the latest backup are missing, although no older point is left', async () => {
    await site.runRounds(1);
    for (const number of [1, 2]) site.store.files.delete(pointPath(number));
    expect((await verify()).problems.join()).to.include('point 2 cannot be read');
  });

  it('D714: clears the marker of a repaired point that restarts the log', async () => {
    await site.runRounds(1);
    await site.restart().backup();
    site.store.copy(pointPath(4), 'saved');
    site.store.files.delete(pointPath(4));
    expect((await verify()).problems).to.have.length(1);
    site.store.copy('saved', pointPath(4));
    await verify();
    expect((await site.repository.list()).markedPoints).to.deep.equal([]);
  });

  it('marks only the newest point if its key count is wrong', async () => {
    await site.runRounds(1);
    await site.put('new', 'b').forgetChanges().point();
    expect((await verify()).problems.join()).to.include('should have');
    expect(await site.restoreAll()).to.deep.equal([1, 2, 3]);
  });

  it('D776: marks the newest point if it has missed an overwrite', async () => {
    await site.runRounds(1);
    await site.put('key1', 'b').forgetChanges().point();
    expect((await verify()).problems.join()).to.include('does not have the checksum');
    expect(await site.restoreAll()).to.deep.equal([1, 2, 3]);
  });

  it('D714: takes neither a failed request nor a concurrent prune for damage', async () => {
    await site.runRounds(2);
    const { store, repository } = site;
    const [pack, read] = [await site.findPack(2), store.read.bind(store)];
    store.read = (path, part) =>
      path === pack ? Promise.reject(new Error('denied')) : read(path, part);
    await rejects(verify(), /denied/);
    await rejects(checks.crossCheck(), /denied/);
    expect(await scrub()).to.include({ hasNewFailure: false });
    expect(site.warnings.join()).to.include('could not be checked: denied');
    expect(await findPointDamage(repository)).to.equal(undefined);
    store.read = async (path, part) => {
      if (path === pack) await pruneBackups(repository, 1);
      return read(path, part);
    };
    expect((await verify()).problems).to.deep.equal([]);
    expect((await repository.list()).pointMarkers).to.deep.equal([]);
  });

  it('accepts pins, a flush, leftovers and a restart of the log', async () => {
    await fill('a').pin('wide0').backup();
    await site.flush().point();
    site.leavePack(2);
    await fill('b').unpin('wide0').pin('wide1').delete('wide4').backup();
    expect(await checks.crossCheck()).to.deep.equal([]);
    expect(await verify()).to.deep.equal({ intact: 2, matched: 2, problems: [] });
    await fill('c').restart().point();
    await site.change().backup();
    expect(await checks.crossCheck()).to.deep.equal([]);
    expect(await verify()).to.deep.equal({ intact: 2, matched: 0, problems: [] });
  });

  async function missWrites(write: () => PointSite): Promise<Manifest> {
    await fill('a').omitChecksums().backup();
    await write().forgetChanges().point();
    const manifest = await site.change().backup();
    await site.change().point();
    return manifest;
  }

  it('D715: blocks and reports points that have missed overwrites, until they are pruned', async () => {
    const { repository } = site;
    await crossCheck(repository, await missWrites(() => fill('b')), signal);
    await site.backup();
    await scrub();
    expect((await verify()).problems.join()).to.include('points 2 to 3 do not match');
    expect(await site.restoreAll()).to.deep.equal([1, 3, 4, 5]);
    expect(await findPointDamage(repository)).to.include('points 2 to 3 do not match');
    await pruneBackups(repository, 2);
    expect(await findPointDamage(repository)).to.equal(undefined);
  });

  itWithAllCases(
    'D715: finds a single missed write of any kind when it compares all slots',
    async () => {
      for (const write of [
        () => site.put('wide1', 'b'),
        () => site.put('new', 'b'),
        () => site.delete('wide1'),
      ]) {
        site = new PointSite();
        const manifest = await missWrites(write);
        expect((await verifyPoints(site.repository, manifest, 'backup')).problems).to.have.length(
          1,
        );
        expect(await site.restoreAll()).to.deep.equal([1, 3, 4]);
      }
    },
  );

  it('fails the cross-check if it cannot record a mismatch, which verify still reports', async () => {
    const manifest = await missWrites(() => fill('b'));
    site.store.write = () => Promise.reject(new Error('denied'));
    await rejects(crossCheck(site.repository, manifest, signal), /denied/);
    expect((await verify()).problems).to.have.length(1);
  });

  it('blames the earlier backup, and not the points, for its damaged pack', async () => {
    const { id, packs } = await fill('a').backup();
    for (const { sha256, bytes } of packs)
      site.store.files.set(`data/${sha256}`, Buffer.alloc(bytes, 255));
    await crossCheck(site.repository, await fill('b').backup(), signal);
    expect((await site.repository.assessBackups()).damaged).to.deep.equal([id]);
    expect((await site.repository.list()).pointMarkers).to.deep.equal([]);
  });
});
