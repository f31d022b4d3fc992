/** Tests how a promotion chooses its state, with the slips that operators make. */
import { expect } from 'chai';
import { packDirectory } from '../../../src/backup/format/packs.js';
import { pointPath, type Point } from '../../../src/backup/format/point-file.js';
import { damageMarkerPath } from '../../../src/backup/format/repository.js';
import type { GivenTime } from '../../../src/backup/points/choose-state.js';
import {
  describeLogTimeSpreads,
  rejectEarlyExpiry,
} from '../../../src/backup/restoring/log-times.js';
import { StandbyAgent } from '../../../src/backup/standby/agent.js';
import type { StandbyClient } from '../../../src/backup/standby/standby-records.js';
import { slotOf } from '../../../src/slots/slot.js';
import type { StandbyCluster } from '../../sim/standby/standby-cluster.js';
import { PointSite } from '../retention/point-site.js';
import { readFailure, StandbySite } from './standby-site.js';

const hourMs = 3_600_000;
const toTime = (ms: number): GivenTime => ({ ms, text: 'TIME' });
const noLocation = { source: undefined };

/** The standby answers like one whose state was applied by a release that stored no details. */
const withoutDetails = { standbyDetails: () => Promise.resolve({ targetId: 0, details: '' }) };

describe('the state of a promotion', () => {
  let standby: StandbySite;
  let site: PointSite;
  let cluster: StandbyCluster;

  beforeEach(async () => {
    standby = await StandbySite.start();
    ({ site, cluster } = standby);
  });

  it('D927: is neither followed nor promoted below the serving level', async () => {
    cluster.topology = { ...cluster.topology, level: 7 };
    const refusal = 'a standby needs cluster level 8, and this cluster has level 7';
    const { record } = cluster;
    await createAgent().runRound();
    expect(standby.lines.join()).to.include(refusal);
    expect(await readFailure(standby.promote({ point: 1 }))).to.include(refusal);
    expect([cluster.record, cluster.servingSlots]).to.deep.equal([record, 0]);
  });

  function createAgent(
    delayMs?: number,
    signal = new AbortController().signal,
    client = cluster.client,
  ): StandbyAgent {
    const { notify } = standby;
    return new StandbyAgent({ client, source: standby.openSource(), notify, signal, delayMs });
  }

  /** Lets the standby apply point 2 and then a flush, and returns point 2. */
  async function followFlush(): Promise<Point> {
    const wanted = await site.put('{a}2', 'new').point();
    await site.flush().point();
    await standby.follow();
    return wanted;
  }

  /** Returns the calls of a command that is killed once the cluster has reached a condition. */
  function killWhen(isDue: () => boolean): Partial<StandbyClient> {
    const topology: StandbyClient['topology'] = () =>
      isDue() ? Promise.reject(new Error('killed')) : cluster.client.topology();
    return { topology };
  }

  describe('when it is the newest', () => {
    it('is a backup without a point, if that has later writes', async () => {
      await site.put('{a}1', '2').point();
      const { id } = await site.put('{b}1', 'late').manualBackup();
      expect((await standby.promote({})).state).to.include({ point: 0, backup: id });
      expect(await cluster.readContent()).to.include({ '{a}1': '2', '{b}1': 'late' });
      expect(standby.lines[0]).to.equal(`using backup ${id}`);
    });

    it('needs none of the files that the standby has already applied', async () => {
      const [first = ''] = await site.repository.listCompleteBackups();
      await site.put('{a}1', '2').point();
      await standby.follow();
      await site.put('{a}1', '3').point();
      site.store.files.set(damageMarkerPath(first), Buffer.alloc(0));
      site.store.files.delete(await site.findPack(2));
      await standby.promote({});
      await standby.expectPoint(3);
    });

    it('D766: is not taken from a former location, by a promotion or by an agent', async () => {
      const former = new PointSite();
      former.nowMs = site.nowMs + hourMs;
      await former.put('{a}1', 'old').point();
      await former.point();
      await former.backup();
      const source = standby.openSource(former);
      expect(await standby.refuse({}, { source })).to.match(/has later writes.*use --point 1/);
      const following = standby.follow({}, standby.createApplier({}, former));
      expect(await readFailure(following)).to.include('lacks writes that the standby has');
      await standby.expectPoint(1);
    });

    it('is taken from a new location, whose points have lower numbers', async () => {
      await followFlush();
      const moved = new PointSite();
      for (let n = 0; n < 20; n++) for (const tag of 'abc') moved.put(`{${tag}}1`, 'moved');
      await moved.backup();
      await standby.promote({}, {}, { source: standby.openSource(moved) });
      expect(await cluster.readContent()).to.deep.equal(moved.contents.get(1));
    });

    it('needs consent if the log is lost', async () => {
      await site.put('{a}1', '2').backup();
      await site.put('{a}1', '3').point();
      for (const path of site.listLogFiles()) site.store.files.delete(path);
      expect(await standby.refuse({})).to.include('use --point 2');
      await standby.promote({ point: 2 });
      await standby.expectPoint(2);
    });
  });

  describe('when the operator names it', () => {
    it('D765: is no time in the future, nor one far beyond the newest point', async () => {
      const { cutEndMs } = await site.delete('{a}1').point();
      expect(await standby.refuse({ at: toTime(cutEndMs + 2 * hourMs) })).to.match(
        /TIME lies 2 h after the newest state.*use --point 2/,
      );
      site.clock.wallOffsetMs = cutEndMs - site.clock.monotonicMs();
      expect(await standby.refuse({ at: toTime(cutEndMs + 5000) })).to.include('5 s in the future');
      await standby.promote({ at: toTime(cutEndMs - 1) });
      await standby.expectPoint(1);
    });

    it('may lie in a long gap between two points', async () => {
      site.nowMs += hourMs;
      const { takenMs } = await site.delete('{a}1').point();
      await standby.promote({ at: toTime(takenMs) });
      await standby.expectPoint(1);
    });

    it('D766: precedes the applied point only with --rewind, which copies what differs', async () => {
      const { cutEndMs } = await site.put('{a}2', 'new').point();
      await site.delete('{b}1').point();
      await standby.follow();
      for (const request of [{ point: 2 }, { at: toTime(cutEndMs) }])
        expect(await standby.refuse(request)).to.include('add --rewind');
      await standby.promote({ point: 2, rewind: true });
      await standby.expectPoint(2);
      expect(standby.lines).to.include('slots copied: 2');
    });

    it('D766: counts a target that is applied in part, and completes none that lies beyond it', async () => {
      await site.put('{b}1', '2').point();
      await site.put('{a}1', '3').put('{b}1', '3').point();
      await standby.interruptTarget();
      expect(await standby.refuse({ point: 2 })).to.include('add --rewind');
      await standby.promote({ point: 1 });
      await standby.expectPoint(1);
    });

    for (const file of ['backup', 'point'])
      it(`D767: stays where it is if a ${file} on the way back is damaged`, async () => {
        await followFlush();
        const isPack = (path: string): boolean => path.startsWith(`${packDirectory}/`);
        const path =
          file === 'point' ? await site.findPack(2) : [...site.store.files.keys()].find(isPack);
        site.store.files.get(path ?? '')?.fill(0);
        expect(await standby.refuse({ point: 2, rewind: true })).to.include('damaged');
      });

    it('D770: holds the agents while it goes back, also after an interruption', async () => {
      await followFlush();
      const kill = killWhen(() => cluster.record.applied?.point === 1);
      expect(await readFailure(standby.promote({ point: 2, rewind: true }, kill))).to.equal(
        'killed',
      );
      await createAgent(0).runRound();
      await standby.expectPoint(1);
      expect(standby.lines.at(-1)).to.include('holds the standby at point 2');
      await standby.promote({ point: 2 });
      await standby.expectPoint(2);
    });

    it('can be replaced by another one before the commit point', async () => {
      await followFlush();
      const kill = killWhen(() => cluster.record.target?.point === 1);
      await readFailure(standby.promote({ point: 2, rewind: true }, kill));
      expect(await standby.refuse({})).to.include('To replace it, use --point 3');
      await standby.promote({ point: 3 });
      await standby.expectPoint(3);
      expect(standby.lines).to.include('warning: this replaces an unfinished promotion at point 2');
    });

    it('is no applied point that is marked as wrong', async () => {
      await site.put('{a}1', '2').point();
      await standby.follow();
      await site.repository.markPoints({ first: 2, last: 2, kind: 'mismatched' });
      expect(await standby.refuse({ point: 2 })).to.include('--point 1');
      await standby.promote({ point: 1, rewind: true });
      await standby.expectPoint(1);
    });

    it('is only printed by a dry run', async () => {
      await followFlush();
      const before = cluster.record;
      const { state } = await standby.promote({ point: 2, rewind: true, dryRun: true });
      expect([state.point, cluster.record]).to.deep.equal([2, before]);
      expect(standby.lines[0]).to.match(/^using point 2 of /);
    });

    it('comes with a warning if it follows a drop in the number of keys', async () => {
      for (let n = 0; n < 20; n++) site.put(`{a}${n}`, 'value');
      await followFlush();
      await standby.promote({ dryRun: true });
      expect(standby.lines[1]).to.match(/^warning: the number of keys fell .* use --point 2$/);
    });

    it('does not lead to --planned while the source runs', async () => {
      const refusal = standby.refuse({ point: 1, force: false });
      while (!site.warnings.join().includes('watching')) await site.clock.settle();
      await site.point();
      site.clock.jump(1000);
      expect(await refusal).to.match(/still arrive[^-]*--force to accept the loss/);
    });
  });

  describe('once it is fixed', () => {
    it('D768: lets only a request that it meets succeed', async () => {
      await followFlush();
      const kill = killWhen(() => cluster.record.state === 'promoting');
      await readFailure(standby.promote({ point: 2, rewind: true }, kill));
      for (const request of [{}, { force: false }, { planned: true }, { point: 3 }])
        expect(await standby.refuse(request)).to.include('finish it with --point 2');
      expect(await standby.promote({ point: 2 })).not.to.have.property('promotedMs');
      expect(await standby.refuse({})).to.include('was already promoted on');
      expect(await standby.promote({ point: 2 })).to.have.property('promotedMs');
    });

    it('lets a forced promotion be repeated although the source has gone on', async () => {
      await readFailure(
        standby.promote(
          {},
          killWhen(() => cluster.record.state === 'promoting'),
        ),
      );
      await site.put('{a}1', 'later').point();
      expect(await standby.refuse({ planned: true })).to.include('cannot be changed');
      await standby.promote({});
      await standby.expectPoint(1);
    });

    it('suspects the old primary if the location gets points after the promotion', async () => {
      await standby.promote({});
      await site.put('{a}1', 'later').point();
      expect(await standby.refuse({ force: false })).to.match(/old primary may be running.* stop/);
      expect(await standby.refuse({ point: 2 })).to.include('restore that state into new nodes');
    });

    it('gets the settings that --data-only has skipped, once', async () => {
      for (const dataOnly of [true, false, false]) await standby.promote({ dataOnly });
      expect(standby.configured).to.deep.equal([site.configuration]);
    });
  });

  describe('without the location', () => {
    it('is the applied point, with its settings and users', async () => {
      site.configuration = { ...site.configuration, users: [{ name: 'ann', roles: [] }] };
      await site.put('{a}1', '2').point();
      await standby.follow();
      site.store.files.clear();
      expect(await standby.refuse({})).to.include('omit it and use --force');
      for (const request of [{ force: false }, { point: 1 }, { planned: true }])
        expect(await standby.refuse(request, noLocation)).to.include('name the location');
      await standby.promote({}, {}, noLocation);
      await standby.expectPoint(2);
      expect(standby.configured).to.deep.equal([site.configuration]);
    });

    it('needs --data-only if an earlier release has stored no details', async () => {
      site.store.files.clear();
      expect(await readFailure(standby.promote({ point: 1 }, withoutDetails))).to.include(
        'add --data-only',
      );
      await standby.promote({ point: 1, dataOnly: true }, withoutDetails);
      await standby.expectPoint(1);
    });

    it('is complete after the agent was stopped in the middle of a point', async () => {
      await site.put('{a}1', '2').put('{b}1', '2').point();
      const controller = new AbortController();
      const topology: StandbyClient['topology'] = () => {
        if (cluster.record.target?.point === 2) controller.abort();
        return cluster.client.topology();
      };
      await createAgent(0, controller.signal, { ...cluster.client, topology }).run();
      await standby.promote({}, {}, noLocation);
      await standby.expectPoint(2);
    });
  });

  it('D769: is held back by the stored delay if an agent names none', async () => {
    site.nowMs = site.clock.wallMs() - hourMs;
    await site.delete('{a}1').point();
    await createAgent(2 * hourMs).runRound();
    await createAgent().runRound();
    expect(cluster.record).to.nested.include({ delayMs: 2 * hourMs, 'applied.point': 1 });
    await createAgent(0).runRound();
    await standby.expectPoint(2);
  });

  for (const [name, options] of Object.entries({ with: {}, without: noLocation }))
    it(`D726: gives each slot the log time of its own shard, ${name} the location`, async () => {
      const times = [site.nowMs, site.nowMs + 2 * hourMs];
      const shards = times.map((logTimeMs, n) => ({
        shard: n + 1,
        index: 0,
        generation: 0,
        logTimeMs,
      }));
      const { slots } = await site.log.read(1);
      const moved = slots.map((each) => ({
        ...each,
        shard: each.slot === slotOf(Buffer.from('a')) ? 2 : 1,
      }));
      await site.point({ shards, slots: moved });
      // The next point lists no slot, so their shards must come from the earlier ones.
      await site.point({ shards, slots: moved });
      if (name === 'without') await standby.follow();
      await standby.promote({}, name === 'with' ? withoutDetails : {}, options);
      expect(cluster.shards.map(({ replica }) => replica.machine.logTimeMs)).to.deep.equal(times);
    });

  it('has the lowest log time if the shards of its slots are unknown', async () => {
    await site
      .put('{a}1', '2')
      .point({ configuration: { ...site.configuration, settings: { x: 1 } } });
    site.store.files.set(pointPath(1), Buffer.from('damaged'));
    await standby.promote({});
    expect(cluster.shards.map(({ replica }) => replica.machine.logTimeMs)).to.deep.equal([
      1000, 1000,
    ]);
    expect(standby.configured[0]?.settings).to.deep.equal({ x: 1 });
  });

  it('D944: is refused if keys would expire early, until the operator accepts that', async () => {
    const nowMs = site.repository.clock.wallMs();
    const shards = [nowMs, nowMs + hourMs].map((logTimeMs, n) => ({
      shard: n + 1,
      index: 9,
      generation: 0,
      logTimeMs,
    }));
    const { slots } = await site.put('{c}1', '2').put('{b}1', '2').point();
    const moved = slots.map((each) => ({
      ...each,
      shard: each.slot === slotOf(Buffer.from('c')) ? 2 : 1,
    }));
    await site.point({ shards, slots: moved });
    expect(await standby.refuse({ dryRun: true })).to.include('--accept-early-expiry');
    expect(await readFailure(standby.promote({}))).to.include('--accept-early-expiry');
    expect([cluster.record.state, cluster.servingSlots]).to.deep.equal(['following', 0]);
    await standby.promote({ acceptEarlyExpiry: true });
    expect(cluster.record.state).to.equal('promoted');
  });

  it('D944: tolerates log times that have passed, are equally far ahead, or differ by 2 s', () => {
    const check = (times: readonly number[]) => (): void => rejectEarlyExpiry(times, hourMs, {});
    expect(check([1, hourMs + 2000])).not.to.throw();
    expect(check([0, 3 * hourMs, 3 * hourMs])).not.to.throw();
    expect(check([1, hourMs + 2001])).to.throw('after 1970-01-01T01:00:02.001Z');
  });

  it('warns of a shard whose slots have log times far apart, unless both have passed', async () => {
    const topology = await cluster.client.topology();
    const describe = (nowMs: number): readonly string[] =>
      describeLogTimeSpreads(
        topology,
        [
          [0, 5000, hourMs],
          [5001, 16_383, 3 * hourMs],
        ],
        nowMs,
      );
    expect(describe(hourMs).join()).to.match(/^warning: shard 1 .* differ by 2 h[^,]*, [^,]*$/);
    expect(describe(3 * hourMs - 2000)).to.deep.equal([]);
  });
});
