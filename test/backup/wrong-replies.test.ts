/** Runs each operation on an intact repository, with one wrong reply at each possible position in turn. */
import { expect } from 'chai';
import { Readable } from 'node:stream';
import { PackReader, PackWriter } from '../../src/backup/format/packs.js';
import type { Pack } from '../../src/backup/format/manifest.js';
import { pointPath } from '../../src/backup/format/point-file.js';
import { buildPoint } from '../../src/backup/points/point-state.js';
import { noRuns } from '../../src/backup/points/sorted-runs.js';
import { LogTail } from '../../src/backup/recording/log-tail.js';
import { pruneBackups } from '../../src/backup/retention/prune.js';
import { scrubPeriodMs, scrubRepository, verifyAndMark } from '../../src/backup/retention/scrub.js';
import { verifyPoints } from '../../src/backup/retention/verify-points.js';
import { noLimit, StandbySource } from '../../src/backup/standby/source.js';
import { StandbyApplier } from '../../src/backup/standby/standby-applier.js';
import { withChosenState } from '../../src/cli/backup/choose-state.js';
import { sourceIdentity, StandbyCluster } from '../sim/standby/standby-cluster.js';
import { readContent } from './points/point-model.js';
import { PointSite } from './retention/point-site.js';
import { MemoryStore, wrongReadKinds } from './support/memory-store.js';

const kinds = [...wrongReadKinds, 'omitted'] as const;

describe('a store that replies wrongly once', () => {
  const original = new PointSite();
  before(async () => {
    await original.put('a', '1').backup();
    await original.put('a', '2').point();
    original.clock.jump(1000);
    await original.put('b', '1').backup({ since: 'latest' });
    await original.put('b', '2').point();
  });

  function copySite(seed = 1): PointSite {
    const site = new PointSite(new MemoryStore(seed));
    for (const [path, bytes] of original.store.files) site.store.files.set(path, bytes);
    return site;
  }

  /** Each operation returns what its user learns. */
  const operations: Readonly<Record<string, (site: PointSite) => Promise<unknown>>> = {
    'a restore': ({ repository }) => withChosenState(repository, {}, readContent),
    'a list': ({ repository }) => repository.assessBackups(),
    'a verification': async ({ repository }) => {
      const manifest = await repository.read();
      await verifyAndMark(repository, manifest);
      return verifyPoints(repository, manifest, 'backup');
    },
    'a scrub': ({ repository }) =>
      scrubRepository(repository, original.nowMs + scrubPeriodMs, new AbortController().signal),
    'a prune': ({ repository }) => pruneBackups(repository, 1),
    'a new backup': async (site) => {
      const { id } = await site.put('c', '1').manualBackup();
      site.store.files.delete(`backups/${id}.json`);
      for (const path of site.store.files.keys())
        if (!original.store.files.has(path) && /^data\/\w+$/.test(path))
          site.store.files.delete(path);
    },
    'the repeated commit of a point': async ({ repository, log }) =>
      (await new LogTail().append(repository, await log.read(3)))?.hash,
    'the commit of a new point': async ({ log }) => {
      const state = await log.readState(4);
      const cut = {
        ...(await log.read(3)),
        number: 5,
        configuration: original.configuration,
        isCheckpoint: false,
      };
      return (await log.append(buildPoint(state, cut, noRuns)))?.hash;
    },
  };

  for (const [name, operate] of Object.entries(operations))
    it(`D774: changes neither the result of ${name} nor the files that remain`, async () => {
      const observe = async (site: PointSite): Promise<unknown> => ({
        result: await operate(site),
        files: [...site.store.files.keys()].sort(),
        warnings: site.warnings,
      });
      const expected = await observe(copySite());
      let runs = 0;
      for (const kind of kinds)
        for (let position = 0; ; position++) {
          const site = copySite();
          let seen = 0;
          site.store.replyWronglyOnce(kind, () => seen++ === position);
          const found = await observe(site);
          if (site.store.wrongReplies.size === 0) break;
          expect(found, [...site.store.wrongReplies].join()).to.deep.equal(expected);
          runs++;
        }
      expect(runs).to.be.above(kinds.length);
      for (let seed = 1; seed <= 3; seed++) {
        const site = copySite(seed);
        site.store.wrongReplyShare = 0.7;
        expect(await observe(site), `seed ${seed}`).to.deep.equal(expected);
      }
    });

  it('D774: never makes a standby avoid a backup, or report a failure', async () => {
    for (let seed = 1; seed <= 5; seed++) {
      const { store, repository } = copySite(seed);
      store.wrongReplyShare = 1;
      const cluster = new StandbyCluster();
      const source = new StandbySource(repository, sourceIdentity);
      const applier = new StandbyApplier({
        client: cluster.client,
        source,
        notify: () => undefined,
      });
      // The first round copies the backup, and a wrong reply may hide the next point from one poll.
      for (let round = 0; round < 4; round++) await applier.advance(cluster.record, noLimit);
      expect(cluster.record.applied).to.include({ basePoint: 3, point: 4 });
      expect(await cluster.readContent()).to.deep.equal(original.contents.get(4));
    }
  });

  it('D774: makes a reader neither repeat nor skip a block of an extent', async () => {
    const blocks = ['first', 'second', 'third'].map((text) => Buffer.from(text));
    for (let seed = 1; seed <= 20; seed++) {
      const store = new MemoryStore(seed);
      const packs: Pack[] = [];
      const writer = new PackWriter(store, packs, { packBytesMax: 1000, blockBytes: 1 });
      const places = await writer.write(Readable.from(blocks), () => undefined);
      await writer.flushPack();
      store.replyWronglyOnce('altered');
      const reader = new PackReader(store, { packs, slots: [{ places }] });
      expect(await Readable.from(reader.read(places)).toArray()).to.deep.equal(blocks);
    }
  });

  it('D774: costs a poll for the next point no second request, and shows it no point that is absent', async () => {
    const { store, log } = copySite();
    const paths: string[] = [];
    const read = store.read.bind(store);
    store.read = (path, part) => {
      paths.push(path);
      return read(path, part);
    };
    expect([await log.has(4), await log.has(5)]).to.deep.equal([true, false]);
    expect(paths).to.deep.equal([pointPath(4), pointPath(5)]);
    store.replyWronglyOnce('page');
    expect(await log.has(5)).to.equal(false);
  });
});
