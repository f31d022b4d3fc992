import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { attemptLeaseMs } from '../../../src/backup/writing/attempt.js';
import { pointPath } from '../../../src/backup/format/point-file.js';
import { runScheduleLoops } from '../../../src/backup/schedule-loops.js';
import { UsageError } from '../../../src/runtime/command-errors.js';
import { SimRandom } from '../../sim/random.js';
import { cases, chooseSize, itWithAllCases } from '../../support/cases.js';
import { backupIntervalMs, RecordingSite, type Runner } from './recording-site.js';

describe('a backup schedule with restore points', function () {
  this.timeout(600_000);
  let site: RecordingSite;

  beforeEach(() => {
    site = new RecordingSite();
  });

  async function takeNextBackup({ scheduler }: Pick<Runner, 'scheduler'>): Promise<void> {
    site.clock.stall(backupIntervalMs);
    await scheduler.runRound();
  }

  it('D701: takes points during the first backup, and reports them only once that is complete', async () => {
    const runner = site.createRunner();
    site.interruptAt(/\.json$/, async () => {
      await site.writePoints(runner, 2);
      expect(runner.points.describe(site.identity)).to.include({ pointNumber: 0 });
    });
    await runner.scheduler.runRound();
    expect(site.lastReport).to.include({ pointNumber: 3, pointIntervalMs: 10_000, failure: '' });
    expect(await site.verifyPoints()).to.eql([1, 2, 3]);
  });

  it('takes no points between a failed first backup and the next one', async () => {
    site.interruptAt(/\.json$/, () => Promise.reject(new Error('refused')));
    const runner = await site.start();
    await site.writePoints(runner, 5);
    expect(site.lastReport).to.include({ pointNumber: 0, failure: 'refused' });
    await runner.scheduler.runRound();
    await site.writePoints(runner, 1);
    expect(await site.verifyPoints()).to.eql([2, 3]);
  });

  it('switches points on, off and on again in an existing location', async () => {
    const scheduler = site.createScheduler();
    await scheduler.runRound();
    await site.writePoints(await site.start(), 2);
    expect(await site.repository.read()).to.include.keys('base', 'point');
    expect(await site.verifyPoints()).to.eql([1, 2, 3]);
    for (let n = 0; n < 3; n++) await takeNextBackup({ scheduler });
    expect(site.lastReport).not.to.have.property('pointIntervalMs');
    await site.writePoints(await site.start(), 1);
    expect(await site.verifyPoints()).to.eql([4, 5]);
    expect(site.warnings).to.eql([]);
  });

  it("writes no point beside unrelated files or another cluster's backups", async () => {
    site.store.files.set('notes.txt', Buffer.from('text'));
    await rejects(site.start(), /has other files/);
    site.store.files.clear();
    await site.createScheduler().runRound();
    site.access.identity = 'model/2';
    await rejects(site.start(), /has backups of cluster 'model\/1'/);
    expect((await site.log.list()).numbers).to.eql([]);
  });

  const losses = {
    'the newest point': /04\.point/,
    'an earlier point': /03\.point/,
    'a pack': /03-.*pack/,
    'the whole log': /^log/,
  };
  for (const [what, pattern] of Object.entries(losses))
    for (const harm of ['missing', 'truncated'])
      it(`takes a backup at once, and reuses no number, if ${what} is ${harm}`, async () => {
        const runner = await site.start();
        await site.writePoints(runner, 3);
        const { files } = site.store;
        for (const path of [...files.keys()].filter((each) => pattern.test(each)))
          if (harm === 'missing') files.delete(path);
          else files.set(path, Buffer.from('{'));
        await runner.scheduler.runRound();
        await site.writePoints(runner, 1);
        expect((await site.repository.read()).point).to.include({ number: 5 });
        expect(runner.points.describe(site.identity)).to.include({ pointNumber: 6 });
        expect(await site.verifyPoints(2))
          .to.include.members([5, 6])
          .and.not.include(4);
      });

  it('resumes without a backup when a location that was unmounted returns', async () => {
    const runner = await site.start();
    const mounted = new Map(site.store.files);
    site.store.files.clear();
    await site.writePoints(runner, 3);
    expect(site.store.files.size).to.equal(0);
    for (const [path, bytes] of mounted) site.store.files.set(path, bytes);
    await site.writePoints(runner, 1);
    expect(await site.verifyPoints()).to.eql([1, 2]);
    expect(runner.points.needsBackup).to.equal(false);
  });

  it('restarts the log with the next backup if a journal stays unreadable', async () => {
    const runner = await site.start();
    const { callNode, index } = site.access;
    site.access.callNode = (address, method, request, options) =>
      (request as { afterIndex?: number }).afterIndex === index
        ? Promise.reject(new Error('unreadable'))
        : callNode(address, method, request, options);
    await site.writePoints(runner, 3);
    await takeNextBackup(runner);
    await site.writePoints(runner, 1);
    expect(await site.verifyPoints()).to.eql([1, 2, 3]);
  });

  it('D706: takes the scheduled backups, and piles up no packs, while no point can be committed', async () => {
    const runner = await site.start();
    site.beforeOperation = (operation) =>
      operation === 'create' && Promise.reject(new Error('refused'));
    await site.writePoints(runner, 10);
    await takeNextBackup(runner);
    expect(await site.repository.listCompleteBackups()).to.have.length(2);
    expect((await site.log.list()).packs).to.have.length(1);
    expect(site.lastReport).to.include({ pointNumber: 1, pointFailure: 'refused' });
    site.beforeOperation = undefined;
    await runner.takePoint();
    expect(await site.verifyPoints()).to.eql([1, 2, 3]);
  });

  it('D703: discards a cut that began before another process stored its point', async () => {
    const [slow, fast] = [await site.start(), await site.start()];
    site.fetchConfiguration = async () => {
      site.fetchConfiguration = () => Promise.resolve(undefined);
      await site.writePoints(fast, 1);
      return undefined;
    };
    await site.writePoints(slow, 1);
    expect(await site.verifyPoints()).to.eql([1, 2]);
    expect((await site.log.list()).packs).to.have.length(1);
    await site.writePoints(slow, 1);
    expect(await site.verifyPoints()).to.eql([1, 2, 3]);
  });

  for (const file of ['pack', 'point'])
    it(`D702: leaves no pruned number behind after it has stalled while writing a ${file}`, async () => {
      const [stalled, other] = [await site.start(), await site.start()];
      site.interruptAt(new RegExp(`${file}$`), async () => {
        for (let n = 0; n < 3; n++) await takeNextBackup(other);
      });
      await site.writePoints(stalled, 1);
      expect(await site.log.list()).to.eql({ numbers: [3, 4], packs: [] });
      await site.writePoints(stalled, 1);
      expect(await site.verifyPoints()).to.eql([3, 4, 5]);
    });

  itWithAllCases('recovers from a kill at every write to the repository', async () => {
    let survivedWrites = 0;
    for (let wasKilled = true; wasKilled; survivedWrites++) {
      site = new RecordingSite();
      const { store } = site;
      let writesLeft = survivedWrites;
      site.beforeOperation = (operation) => {
        if (operation !== 'list' && writesLeft-- === 0) store.failureShare = Infinity;
      };
      const killed = await site.start();
      for (let n = 0; n < 2 && writesLeft >= 0; n++) {
        await site.writePoints(killed, 1);
        await takeNextBackup(killed);
      }
      wasKilled = writesLeft < 0;
      site.beforeOperation = undefined;
      store.failureShare = 0;
      await site.expectNoDamage();
      await site.verifyPoints();
      site.clock.stall(attemptLeaseMs);
      await site.writePoints(await site.start(), 1);
      await site.expectNoDamage();
      const newest = await site.log.read((await site.verifyPoints()).at(-1) ?? 0);
      expect(newest.shards[0]?.index, `after ${survivedWrites} writes`).to.equal(site.access.index);
      expect(site.lastReport, `after ${survivedWrites} writes`).to.include({ failure: '' });
    }
    expect(survivedWrites).to.be.above(30);
  });

  const rounds = cases(chooseSize({ small: 200, full: 400 }), 40);
  it(`keeps every point right and the location bounded over ${rounds} rounds of two processes with faults`, async () => {
    const random = new SimRandom(7);
    const { access: cluster, store } = site;
    const runners = [site.createRunner(), site.createRunner()];
    const drawKey = (): string => `{${random.integer(1, 4)}}${random.integer(1, 3)}`;
    for (let round = 0; round < rounds; round++) {
      store.failureShare = 0.002;
      for (let n = 0; n < 3; n++) cluster.write(drawKey(), random.pick([`${round}`, undefined]));
      if (random.chance(0.1)) cluster.migrate(drawKey());
      if (random.chance(0.05)) cluster.flush(drawKey());
      if (random.chance(0.03)) runners[round % 2] = site.createRunner();
      if (round % 10 === 0) site.clock.stall(backupIntervalMs);
      const backups = round % 10 === 0 ? runners.map(({ scheduler }) => scheduler.runRound()) : [];
      await Promise.all([...backups, ...runners.map((runner) => runner.takePoint())]);
      store.failureShare = 0;
      if (round % 40 === 39) {
        await site.expectNoDamage();
        expect(await site.verifyPoints()).not.to.eql([]);
      }
      expect(store.files.size).to.be.below(300);
    }
    await takeNextBackup(site.createRunner());
    expect(site.lastReport).to.include({ failure: '' });
    expect(site.lastReport?.pointNumber).to.be.above(0.95 * rounds);
    expect(cluster.views.size + site.clock.timersSet).to.equal(0);
  });

  describe('in its loops', () => {
    let ended: Promise<void>;
    let connections: number;

    /** Advances the clock until a condition holds. Only the test's timeout ends a wait in vain. */
    async function advanceUntil(isDone: () => boolean): Promise<void> {
      const { clock, stop } = site;
      while (!isDone() && !stop.signal.aborted) {
        clock.jump(500);
        await nextTurn();
      }
    }

    function advanceByPoints(count: number): Promise<void> {
      const path = pointPath((site.lastReport?.pointNumber ?? 0) + count);
      return advanceUntil(() => site.store.files.has(path));
    }

    beforeEach(async () => {
      connections = 0;
      ended = runScheduleLoops({
        ...site.options,
        // No backup is due by the schedule, however far the clock advances.
        intervalMs: Number.MAX_SAFE_INTEGER,
        withCluster: (run) => {
          connections++;
          return run(site);
        },
      });
      await advanceUntil(() => (site.lastReport?.pointNumber ?? 0) >= 3);
    });

    afterEach(() => site.stop.abort());

    it('takes points and renews its connection while the reports hang', async () => {
      site.report = () => new Promise(() => undefined);
      connections = 0;
      await advanceByPoints(125);
      // The loops for backups and reports connect once each at most, and then hang.
      expect(connections).to.be.within(4, 6);
      expect(site.warnings).to.eql([]);
    });

    it('starts a backup when the log must restart, and takes points during its upload', async () => {
      let finishUpload: ((value?: unknown) => void) | undefined;
      site.interruptAt(/\.json$/, () => new Promise((resolve) => (finishUpload = resolve)));
      site.access.checks = { lastDamageMs: 1, checkedMs: undefined };
      await advanceUntil(() => finishUpload !== undefined);
      await advanceByPoints(5);
      const reported = site.lastReport?.pointNumber ?? 0;
      expect((await site.verifyPoints()).at(-1)).to.equal(reported);
      finishUpload?.();
      await advanceUntil(() => (site.lastReport?.pointNumber ?? 0) > reported);
      site.stop.abort();
      await ended;
      expect(site.access.views.size + site.clock.timersSet).to.equal(0);
    });

    /** Makes all cuts after the next point fail, and returns their barriers once the first has begun. */
    async function failCuts(): Promise<number[]> {
      const { access: cluster } = site;
      const { barriersMs } = cluster;
      site.interruptAt(/point$/, () => {
        cluster.neededBarrierMs = Infinity;
        barriersMs.length = 0;
        return Promise.resolve();
      });
      await advanceUntil(() => cluster.neededBarrierMs === Infinity && barriersMs.length > 0);
      return barriersMs;
    }

    it('repeats no cut once it has been stopped', async () => {
      const barriersMs = await failCuts();
      site.stop.abort();
      await Promise.all([ended, nextTurn().then(() => site.clock.jump(1000))]);
      expect(barriersMs).to.eql([200]);
    });

    it('gives a point three attempts, but only one while points keep failing', async () => {
      const barriersMs = await failCuts();
      await advanceUntil(() => site.warnings.length > 0);
      expect(barriersMs.splice(0)).to.eql(Array<number>(9).fill(200));
      await advanceUntil(() => barriersMs.lastIndexOf(1000) > 0);
      expect(barriersMs).to.eql([1000, 200, 200, 200, 200, 200, 1000]);
    });

    it('ends all loops when the nodes have become another cluster', async () => {
      site.access.identity = 'model/2';
      await Promise.all([
        rejects(ended, UsageError),
        advanceUntil(() => site.clock.timersSet === 0),
      ]);
    });
  });
});
