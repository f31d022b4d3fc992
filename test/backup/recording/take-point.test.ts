import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import { surveyPoints } from '../../../src/backup/points/survey.js';
import { MiB } from '../../../src/runtime/bytes.js';
import { UsageError } from '../../../src/runtime/command-errors.js';
import { slotOf } from '../../../src/slots/slot.js';
import type { JournaledCluster } from './journaled-cluster.js';
import { RecordingSite, type Runner } from './recording-site.js';

describe('taking a restore point', () => {
  let site: RecordingSite;
  let cluster: JournaledCluster;
  let runner: Runner;

  beforeEach(async () => {
    site = new RecordingSite();
    cluster = site.access;
    runner = await site.start();
  });

  afterEach(() => {
    expect(cluster.views.size, 'open views').to.equal(0);
    expect(site.clock.timersSet, 'timers').to.equal(0);
  });

  it('stores only the changed records, without a listing or any output', async () => {
    const operations: string[] = [];
    site.beforeOperation = (operation) => operations.push(operation);
    cluster.write('{a}1', 'second');
    cluster.write('{b}1');
    await runner.takePoint();
    await runner.takePoint();
    expect(operations).to.eql(['write', 'create', 'create']);
    expect(await site.log.read(2)).to.deep.include({ written: 1, deleted: 1, copiedSlots: [] });
    expect(await site.verifyPoints()).to.eql([1, 2, 3]);
    expect(site.warnings).to.eql([]);
  });

  const causes: Readonly<Record<string, () => unknown>> = {
    'a migration': () => cluster.migrate('a'),
    'a migration there and back': () => ['a', 'a'].map((key) => cluster.migrate(key)),
    'a flush': () => cluster.flush('a'),
    'a forced recovery': () => cluster.journal.generation++,
    'an overflow of the journal': () => (cluster.journal.floor = cluster.index),
    'a gap that shows while the journal is read': () => (cluster.hasLateGap = true),
  };
  for (const [cause, act] of Object.entries(causes))
    it(`D700: copies only the changed slot whole after ${cause}`, async () => {
      cluster.writeUnlisted('{a}2', 'unlisted');
      act();
      await site.writePoints(runner, 1);
      expect(await site.verifyPoints()).to.eql([1, 2]);
      expect((await site.log.read(2)).copiedSlots).to.eql([slotOf(Buffer.from('a'))]);
    });

  it('copies nothing for a slot that has only migrated', async () => {
    cluster.migrate('a');
    await runner.takePoint();
    await site.writePoints(runner, 1);
    expect(await site.log.read(2)).to.include({ written: 0 });
    expect(await site.log.read(3)).to.include({ written: 1 });
    expect(await site.verifyPoints()).to.eql([1, 2, 3]);
  });

  it('restarts the log with an incremental backup instead of copying over 1 GiB and a quarter of the data', async () => {
    cluster.slotBytes = 2048 * MiB;
    cluster.flush('a');
    await runner.takePoint();
    for (const key of ['b', 'c']) cluster.flush(key);
    await site.writePoints(runner, 3);
    expect(site.warnings).to.have.length(1);
    await runner.scheduler.runRound();
    await site.writePoints(runner, 1);
    expect(await site.log.read(3)).not.to.have.property('previousHash');
    expect(await site.repository.read()).to.have.property('base');
    expect(await site.verifyPoints()).to.eql([1, 2, 3, 4]);
  });

  it('reports a leader without a journal instead of copying its large slots in every point', async () => {
    cluster.slotBytes = 17 * MiB;
    cluster.journal = { generation: 0, floor: 1000, recording: false };
    await site.writePoints(runner, 3);
    expect(runner.points.describe(site.identity).pointFailure).to.match(/keeps no key journal/);
    expect((await site.log.list()).packs).to.eql([]);
  });

  it('D704: restarts the log with a full backup after a repair, and marks the points since the last check', async () => {
    cluster.checks = { lastDamageMs: 0, checkedMs: site.clock.wallMs() + 1 };
    await site.writePoints(runner, 2);
    cluster.writeUnlisted('{a}2', 'repaired');
    // The time of the damage is from a node whose clock is far behind.
    cluster.checks = { lastDamageMs: 1, checkedMs: undefined };
    runner = await site.start();
    await site.writePoints(runner, 1);
    await runner.scheduler.runRound();
    await site.writePoints(runner, 1);
    expect(await site.verifyPoints()).to.eql([1, 2, 3, 4, 5]);
    expect(await site.repository.read()).not.to.have.property('base');
    const suspects = (await surveyPoints(site.repository)).filter(({ isSuspect }) => isSuspect);
    expect(suspects.map(({ number }) => number)).to.eql([2, 3]);
  });

  it('D705: pauses writes for 200 ms, and after three failures for a second once a minute', async () => {
    cluster.neededBarrierMs = Infinity;
    await site.writePoints(runner, 2);
    expect(site.warnings).to.eql([]);
    await site.writePoints(runner, 6);
    expect(site.warnings).to.have.length(1);
    expect(runner.points.describe(site.identity).pointFailure).to.match(/keep its writes paused/);
    cluster.neededBarrierMs = 500;
    await site.writePoints(runner, 2);
    expect(cluster.barriersMs.slice(1)).to.eql([
      200, 200, 200, 1000, 200, 200, 200, 200, 200, 1000,
    ]);
    expect(runner.points.describe(site.identity)).to.include({ pointNumber: 2, pointFailure: '' });
    expect(await site.verifyPoints()).to.eql([1, 2]);
  });

  it('stores the configuration when it changes', async () => {
    const configuration = { settings: { repairsMax: 3 }, roles: [], users: [], tokens: [] };
    site.fetchConfiguration = () => Promise.resolve(configuration);
    await site.writePoints(runner, 2);
    expect(await site.log.read(2)).to.deep.include({ configuration });
    expect(await site.log.read(3)).not.to.have.property('configuration');
  });

  it("neither continues nor reports another cluster's points", async () => {
    const files = [...site.store.files.keys()];
    cluster.identity = 'model/2';
    await rejects(runner.points.takePoint(site, site.repository), UsageError);
    await rejects(site.start(), /points of cluster 'model\/1', and this is cluster 'model\/2'/);
    expect([...site.store.files.keys()]).to.eql(files);
    expect(site.lastReport).to.include({ pointNumber: 0 });
  });
});
