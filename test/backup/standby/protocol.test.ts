/** Tests the applier and the promotion one situation at a time, on the real state machines. */
import { expect } from 'chai';
import { packDirectory } from '../../../src/backup/format/packs.js';
import { pointPath } from '../../../src/backup/format/point-file.js';
import { damageMarkerPath, manifestPath } from '../../../src/backup/format/repository.js';
import { noLimit } from '../../../src/backup/standby/source.js';
import type { StandbyClient } from '../../../src/backup/standby/standby-records.js';
import { StandbyCluster } from '../../sim/standby/standby-cluster.js';
import type { PointSite } from '../retention/point-site.js';
import { readFailure, StandbySite } from './standby-site.js';

describe('the applier and the promotion of a standby', () => {
  let standby: StandbySite;
  let site: PointSite;
  let cluster: StandbyCluster;

  beforeEach(async () => {
    standby = await StandbySite.start();
    ({ site, cluster } = standby);
  });

  it('completes the target of a killed agent', async () => {
    await site.put('{a}1', 'new').delete('{b}1').pin('{c}1').point();
    await standby.interruptTarget();
    await standby.follow();
    await standby.expectPoint(2);
  });

  it('copies only the slots that differ after its next point was pruned', async () => {
    await site.put('{a}1', 'new').point();
    await site.backup();
    site.store.files.delete(pointPath(2));
    await standby.follow();
    await standby.expectPoint(3);
    expect(standby.lines).to.include('slots copied: 1');
  });

  it('D731: shuts out a late step of an abandoned target from a slot that equals the backup', async () => {
    await site.put('{a}2', 'new').point();
    const deliverLateStep = await standby.interruptTarget();
    await site.delete('{a}2').backup();
    site.store.files.delete(pointPath(2));
    await standby.follow();
    await deliverLateStep();
    await standby.expectPoint(3);
  });

  it('D730: completes no target in which a slot has another key count than at the source', async () => {
    await site.put('{a}2', 'missed').forgetChanges().point();
    expect(await readFailure(standby.follow())).to.match(
      /the 1 keys of slot \d+ differ from the 2/,
    );
    expect(await readFailure(standby.promote({ point: 2 }))).to.include('use --point 1');
    await standby.promote({ point: 1 });
    await standby.expectPoint(1);
  });

  it('D776: completes no target in which a slot has another checksum than at the source', async () => {
    await site.put('{a}1', 'missed').forgetChanges().point();
    expect(await readFailure(standby.follow())).to.match(/the checksum of slot \d+ differs/);
    await site.backup();
    await standby.follow();
    await standby.expectPoint(3);
  });

  it('D732: chooses no backup that is damaged, or that lies past its limit', async () => {
    const wanted = await site.put('{a}1', '2').restart().backup();
    const damaged = await site.put('{a}1', '3').restart().backup();
    await site.put('{a}1', '4').restart().backup();
    site.store.files.set(damageMarkerPath(damaged.id), Buffer.alloc(0));
    for (const limit of [{ point: 3 }, { timeMs: damaged.cutEndMs ?? 0 }]) {
      expect(await readFailure(standby.follow(limit))).to.include('point 3 starts the log anew');
      expect(cluster.record.target?.backup).to.equal(wanted.id);
    }
    await standby.expectPoint(2);
  });

  it('D733: finds a missed overwrite with the next backup, and copies that backup', async () => {
    await site.omitChecksums().put('{a}1', 'missed').forgetChanges().point();
    const { id } = await site.backup();
    await standby.follow();
    expect(standby.lines[0]).to.include(`checksums at point 3 differ from those of backup ${id}`);
    await standby.expectPoint(3);
  });

  it('D733: comes to rest if the backup that has shown a divergence turns out to be damaged', async () => {
    await site.omitChecksums().put('{a}1', 'missed').forgetChanges().point();
    const { id } = await site.backup();
    site.clock.jump(60_000);
    for (let targets = 0; targets < 2; targets++)
      await standby.agent.advance(cluster.record, noLimit);
    expect(cluster.record.divergence).to.include(id);
    site.store.files.set(damageMarkerPath(id), Buffer.alloc(0));
    expect(await standby.follow()).to.equal(3);
  });

  it('D734: stays at a complete point before a damaged one, and can be promoted there', async () => {
    await site.put('{a}1', '2').point();
    await site.put('{a}1', '3').point();
    site.store.files.get(await site.findPack(3))?.fill(0);
    expect(await readFailure(standby.promote({ point: 3 }))).to.include('use --point 2');
    await standby.expectPoint(2);
    expect((await standby.promote({ point: 2 })).state.point).to.equal(2);
  });

  it('D735: discards its download if another agent has stored another target', async () => {
    await site.put('{a}1', '2').point();
    await site.put('{a}1', '3').point();
    const outdated = cluster.record;
    await standby.follow({ point: 2 });
    await standby.createApplier().advance(outdated, noLimit);
    await standby.expectPoint(2);
  });

  it('D735: discards its download if the same point is the target, but from another start', async () => {
    await site.put('{a}1', '2').put('{a}2', '2').point();
    await site.put('{a}2', '3').point();
    const outdated = cluster.record;
    await standby.follow({ point: 2 });
    const deliverLateStep = await standby.interruptTarget();
    await deliverLateStep();
    await standby.createApplier().advance(outdated, noLimit);
    expect(cluster.record.applied?.point).to.equal(2);
  });

  it('D736: activates no slot at a point that an agent has just left', async () => {
    const promoteStandby: StandbyClient['promoteStandby'] = async (request) => {
      if (request.targetId === 1) {
        await site.put('{a}1', '2').put('{b}1', '2').point();
        await standby.interruptTarget();
      }
      return cluster.client.promoteStandby(request);
    };
    expect((await standby.promote({}, { promoteStandby })).state.point).to.equal(2);
    await standby.expectPoint(2);
  });

  it('D738: refuses a promotion after a shard has lost keys unnoticed, and repairs it in the next one', async () => {
    await site.put('{a}2', 'new').point();
    await standby.follow();
    for (const shard of [1, 2]) await cluster.getShard(shard).loseCommands(1);
    expect(await readFailure(standby.promote({ point: 2 }))).to.include(
      'the standby has 3 keys, and point 2 has 4',
    );
    expect(cluster.servingSlots).to.equal(0);
    await standby.promote({ point: 2 });
    await standby.expectPoint(2);
  });

  it('labels each target with the time at which --at selects it', async () => {
    const point = await site.put('{a}1', '2').point();
    await standby.follow();
    expect(cluster.record.applied?.takenMs).to.equal(point.cutEndMs);
    const backup = await site.put('{a}1', '3').restart().backup();
    await standby.follow();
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
        await standby.follow();
      }
      return cluster.client.promoteStandby(request);
    };
    await standby.promote({}, { stepMigration, promoteStandby });
    await standby.expectPoint(2);
  });

  it('D732: starts from an earlier backup if it finds a pack of the newest one damaged', async () => {
    const { packs } = await site.put('{a}1', '2').backup();
    await site.put('{b}1', '3').point();
    site.store.files.get(`${packDirectory}/${packs.at(-1)?.sha256 ?? ''}`)?.fill(0);
    standby.cluster = new StandbyCluster();
    await standby.promote({ point: 3 });
    await standby.expectPoint(3);
  });

  it('D722: is repaired after a forced recovery has returned its metadata to an unfinished copy', async () => {
    await site.put('{a}1', '2').restart().backup();
    await standby.interruptTarget();
    const outdated = cluster.topology;
    await site.put('{a}1', '3').point();
    await standby.follow();
    cluster.recoverMetadata(outdated);
    await standby.promote({ point: 3 });
    await standby.expectPoint(3);
  });

  it('is promoted although a disk is nearly full', async () => {
    cluster.nodeWithFullDisk = 1;
    await standby.promote({ point: 1 });
    expect([cluster.record.state, cluster.servingSlots]).to.deep.equal(['promoted', 4]);
  });

  it('replaces an incomplete backup that has been pruned', async () => {
    const { id } = await site.put('{a}1', '2').put('{b}1', '2').restart().backup();
    await standby.interruptTarget();
    await site.put('{b}1', 'old').backup();
    site.store.files.delete(manifestPath(id));
    await standby.follow();
    await standby.expectPoint(3);
  });
});
