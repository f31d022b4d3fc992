/** Tests the applier and the promotion one situation at a time, on the real state machines. */
import { expect } from 'chai';
import type { StandbyTarget } from '../../../proto/messages.js';
import { packDirectory } from '../../../src/backup/format/packs.js';
import { pointPath } from '../../../src/backup/format/point-file.js';
import { damageMarkerPath, manifestPath } from '../../../src/backup/format/repository.js';
import { StandbyApplier, type StandbyClient } from '../../../src/backup/standby/standby-applier.js';
import {
  chooseGoal,
  readPointDetails,
  type PromotionRequest,
} from '../../../src/backup/standby/promotion-goal.js';
import { Promotion } from '../../../src/backup/standby/promotion.js';
import { noLimit, StandbySource, type Limit } from '../../../src/backup/standby/source.js';
import { messageOf } from '../../../src/runtime/errors.js';
import { decodeSlotState, encodeSlotState } from '../../../src/shard/migration/slot-state.js';
import { sourceIdentity, StandbyCluster } from '../../sim/standby/standby-cluster.js';
import { PointSite } from '../retention/point-site.js';

function readFailure(work: Promise<unknown>): Promise<string> {
  return work.then(() => expect.fail('the call has succeeded'), messageOf);
}

describe('the applier and the promotion of a standby', () => {
  let site: PointSite;
  let cluster: StandbyCluster;
  let agent: StandbyApplier;
  let lines: string[];

  const notify = (line: string): unknown => lines.push(line);
  const openSource = (): StandbySource => new StandbySource(site.repository, sourceIdentity);

  function createApplier(overrides: Partial<StandbyClient> = {}): StandbyApplier {
    return new StandbyApplier({
      client: { ...cluster.client, ...overrides },
      source: openSource(),
      notify,
    });
  }

  /** Applies all targets within the limit, and returns the point that the standby has reached. */
  async function follow(limit: Partial<Limit> = {}, applier = agent): Promise<number | undefined> {
    site.clock.jump(60_000);
    for (let targets = 0; targets < 12; targets++)
      if (!(await applier.advance(cluster.record, { ...noLimit, ...limit })))
        return cluster.record.applied?.point;
    return expect.fail(`the applier does not come to rest: ${lines.join('; ')}`);
  }

  function promote(
    point: number,
    overrides: Partial<StandbyClient> = {},
    isExact = true,
  ): Promise<StandbyTarget> {
    return createPromotion(openSource(), overrides).run({ ...noLimit, point, isExact });
  }

  async function promoteWith(request: PromotionRequest): Promise<StandbyTarget> {
    const source = openSource();
    return createPromotion(source).run(await chooseGoal(source, cluster.record, request));
  }

  function createPromotion(
    source: StandbySource,
    overrides: Partial<StandbyClient> = {},
  ): Promotion {
    return new Promotion({
      client: { ...cluster.client, ...overrides },
      source,
      notify,
      readDetails: (target) => readPointDetails(source, target, {}),
      configure: () => Promise.resolve(),
    });
  }

  async function expectPoint(point: number): Promise<void> {
    const { target, applied } = cluster.record;
    expect([target?.point, applied?.id]).to.deep.equal([point, target?.id]);
    expect(await cluster.readContent()).to.deep.equal(site.contents.get(point));
  }

  /** Runs an agent that is killed at its first step for shard 2, and returns that step's request. */
  async function interruptTarget(): Promise<() => Promise<unknown>> {
    const late: Parameters<StandbyClient['stepMigration']>[0][] = [];
    const stepMigration: StandbyClient['stepMigration'] = (request) => {
      if (request.shardId === 1) return cluster.client.stepMigration(request);
      late.push(request);
      return Promise.reject(new Error('killed'));
    };
    expect(await readFailure(follow({}, createApplier({ stepMigration })))).to.equal('killed');
    return () => Promise.all(late.map((request) => cluster.client.stepMigration(request)));
  }

  beforeEach(async () => {
    [site, cluster, lines] = [new PointSite(), new StandbyCluster(), []];
    agent = createApplier();
    await site.put('{a}1', 'old').put('{b}1', 'old').put('{c}1', 'old').backup();
    await follow();
    lines.length = 0;
  });

  it('completes the target of a killed agent', async () => {
    await site.put('{a}1', 'new').delete('{b}1').pin('{c}1').point();
    await interruptTarget();
    await follow();
    await expectPoint(2);
  });

  it('copies only the slots that differ after its next point was pruned', async () => {
    await site.put('{a}1', 'new').point();
    await site.backup();
    site.store.files.delete(pointPath(2));
    await follow();
    await expectPoint(3);
    expect(lines).to.include('slots copied: 1');
  });

  it('D731: shuts out a late step of an abandoned target from a slot that equals the backup', async () => {
    await site.put('{a}2', 'new').point();
    const deliverLateStep = await interruptTarget();
    await site.delete('{a}2').backup();
    site.store.files.delete(pointPath(2));
    await follow();
    await deliverLateStep();
    await expectPoint(3);
  });

  it('D730: completes no target in which a slot has another key count than at the source', async () => {
    await site.put('{a}2', 'missed').forgetChanges().point();
    expect(await readFailure(follow())).to.match(/the 1 keys of slot \d+ differ from the 2/);
    expect(await readFailure(promote(2))).to.include('use --point 1');
    await promote(1);
    await expectPoint(1);
  });

  it('D732: chooses no backup that is damaged, or that lies past its limit', async () => {
    const wanted = await site.put('{a}1', '2').restart().backup();
    const damaged = await site.put('{a}1', '3').restart().backup();
    await site.put('{a}1', '4').restart().backup();
    site.store.files.set(damageMarkerPath(damaged.id), Buffer.alloc(0));
    for (const limit of [{ point: 3 }, { timeMs: damaged.cutEndMs ?? 0 }]) {
      expect(await readFailure(follow(limit))).to.include('point 3 starts the log anew');
      expect(cluster.record.target?.backup).to.equal(wanted.id);
    }
    await expectPoint(2);
  });

  it('D733: finds a missed overwrite with the next backup, and copies that backup', async () => {
    await site.put('{a}1', 'missed').forgetChanges().point();
    const { id } = await site.backup();
    await follow();
    expect(lines[0]).to.include(`checksums at point 3 differ from those of backup ${id}`);
    await expectPoint(3);
  });

  it('D733: comes to rest if the backup that has shown a divergence turns out to be damaged', async () => {
    await site.put('{a}1', 'missed').forgetChanges().point();
    const { id } = await site.backup();
    site.clock.jump(60_000);
    for (let targets = 0; targets < 2; targets++) await agent.advance(cluster.record, noLimit);
    expect(cluster.record.divergence).to.include(id);
    site.store.files.set(damageMarkerPath(id), Buffer.alloc(0));
    expect(await follow()).to.equal(3);
  });

  it('D734: stays at a complete point before a damaged one, and can be promoted there', async () => {
    await site.put('{a}1', '2').point();
    await site.put('{a}1', '3').point();
    site.store.files.set(await site.findPack(3), Buffer.from('damaged'));
    expect(await readFailure(promote(3))).to.include('use --point 2');
    await expectPoint(2);
    expect((await promote(2)).point).to.equal(2);
  });

  it('D735: discards its download if another agent has stored another target', async () => {
    await site.put('{a}1', '2').point();
    await site.put('{a}1', '3').point();
    const outdated = cluster.record;
    await follow({ point: 2 });
    await createApplier().advance(outdated, noLimit);
    await expectPoint(2);
  });

  it('D735: discards its download if the same point is the target, but from another start', async () => {
    await site.put('{a}1', '2').put('{a}2', '2').point();
    await site.put('{a}2', '3').point();
    const outdated = cluster.record;
    await follow({ point: 2 });
    const deliverLateStep = await interruptTarget();
    await deliverLateStep();
    await createApplier().advance(outdated, noLimit);
    expect(cluster.record.applied?.point).to.equal(2);
  });

  it('D736: activates no slot at a point that an agent has just left', async () => {
    await site.put('{a}1', '2').put('{b}1', '2').point();
    const promoteStandby: StandbyClient['promoteStandby'] = async (request) => {
      if (request.targetId === 1) await interruptTarget();
      return cluster.client.promoteStandby(request);
    };
    expect((await promote(1, { promoteStandby }, false)).point).to.equal(2);
    await expectPoint(2);
  });

  it('D737: waits for the second new point in a planned promotion', async () => {
    const source = openSource();
    const choosing = chooseGoal(source, cluster.record, { planned: true });
    for (let points = 0; points < 2; points++) {
      await site.clock.settle();
      await site.point();
      site.clock.jump(1000);
    }
    expect((await choosing).point).to.equal(3);
  });

  it('D738: refuses a promotion after a shard has lost keys unnoticed, and repairs it in the next one', async () => {
    await site.put('{a}2', 'new').point();
    await follow();
    for (const shard of [1, 2]) await cluster.getShard(shard).loseCommands(1);
    expect(await readFailure(promote(2))).to.include('the standby has 3 keys, and point 2 has 4');
    expect(cluster.servingSlots).to.equal(0);
    await promote(2);
    await expectPoint(2);
  });

  it('labels each target with the time at which --at selects it', async () => {
    const point = await site.put('{a}1', '2').point();
    await follow();
    expect(cluster.record.applied?.takenMs).to.equal(point.cutEndMs);
    const backup = await site.put('{a}1', '3').restart().backup();
    await follow();
    expect(cluster.record.applied?.takenMs).to.equal(backup.cutEndMs);
  });

  it('promotes although an agent applies a point during every count of the keys', async () => {
    let isCounting = false;
    let points = 1;
    const stepMigration: StandbyClient['stepMigration'] = (request) => {
      isCounting = cluster.record.state === 'following';
      return cluster.client.stepMigration(request);
    };
    const promoteStandby: StandbyClient['promoteStandby'] = async (request) => {
      if (isCounting) {
        isCounting = false;
        expect(++points, 'the points that overtook the promotion').to.be.below(5);
        await site.put('{a}1', String(points)).point();
        await follow();
      }
      return cluster.client.promoteStandby(request);
    };
    await promote(1, { stepMigration, promoteStandby }, false);
    await expectPoint(2);
  });

  it('promotes nothing at level 7 if a leader with a wrong key count takes over after the count', async () => {
    cluster.topology = { ...cluster.topology, level: 7 };
    const miscount = (stored: Uint8Array): Uint8Array =>
      encodeSlotState({ ...decodeSlotState(stored), keys: decodeSlotState(stored).keys + 1 });
    const stepMigration: StandbyClient['stepMigration'] = async (request) => {
      const { states } = await cluster.client.stepMigration(request);
      return { states: cluster.record.state === 'promoting' ? states.map(miscount) : states };
    };
    expect(await readFailure(promote(1, { stepMigration }))).to.include('run quorate shard repair');
    expect(cluster.servingSlots).to.equal(0);
    await promote(1);
    await expectPoint(1);
  });

  it('refuses a forced promotion at an applied point that is marked as wrong', async () => {
    await site.put('{a}1', 'missed').forgetChanges().point();
    await follow();
    await site.repository.markPoints({ first: 2, last: 2, kind: 'mismatched' });
    expect(await readFailure(promoteWith({ point: 2, force: true }))).to.include('use --point 1');
    await expectPoint(1);
  });

  for (const request of [{ force: true }, { force: true, atMs: Number.MAX_SAFE_INTEGER }])
    it(`copies a newer backup, and asks for consent, if the log is lost (${Object.keys(request).join()})`, async () => {
      await site.put('{a}1', '2').backup();
      await site.put('{a}1', '3').point();
      for (const path of site.listLogFiles()) site.store.files.delete(path);
      expect(await readFailure(promoteWith(request))).to.include('use --point 2');
      await promoteWith({ point: 2, force: true });
      await expectPoint(2);
    });

  it('D732: starts from an earlier backup if it finds a pack of the newest one damaged', async () => {
    const { packs } = await site.put('{a}1', '2').backup();
    await site.put('{b}1', '3').point();
    site.store.files.get(`${packDirectory}/${packs.at(-1)?.sha256 ?? ''}`)?.fill(0);
    cluster = new StandbyCluster();
    await promote(3);
    await expectPoint(3);
  });

  it('D722: is repaired after a forced recovery has returned its metadata to an unfinished copy', async () => {
    await site.put('{a}1', '2').restart().backup();
    await interruptTarget();
    const outdated = cluster.topology;
    await site.put('{a}1', '3').point();
    await follow();
    cluster.recoverMetadata(outdated);
    await promote(3);
    await expectPoint(3);
  });

  it('is promoted although a disk is nearly full', async () => {
    cluster.nodeWithFullDisk = 1;
    await promote(1);
    expect([cluster.record.state, cluster.servingSlots]).to.deep.equal(['promoted', 4]);
  });

  it('replaces an incomplete backup that has been pruned', async () => {
    const { id } = await site.put('{a}1', '2').put('{b}1', '2').restart().backup();
    await interruptTarget();
    await site.put('{b}1', 'old').backup();
    site.store.files.delete(manifestPath(id));
    await follow();
    await expectPoint(3);
  });
});
