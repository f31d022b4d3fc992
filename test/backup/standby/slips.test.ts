/** Tests single situations that the simulation of the operator has found, in which two mishaps meet. */
import { expect } from 'chai';
import { chooseState } from '../../../src/backup/points/choose-state.js';
import type { StandbyClient } from '../../../src/backup/standby/standby-records.js';
import type { StandbyCluster } from '../../sim/standby/standby-cluster.js';
import { PointSite } from '../retention/point-site.js';
import { readFailure, StandbySite } from './standby-site.js';

const hourMs = 3_600_000;
const noLocation = { source: undefined };

describe('a promotion after several mishaps', () => {
  let standby: StandbySite;
  let site: PointSite;
  let cluster: StandbyCluster;

  beforeEach(async () => {
    standby = await StandbySite.start();
    ({ site, cluster } = standby);
  });

  /** Returns another location of the same cluster, whose point 1 is older than the standby's. */
  async function createFormerSite(): Promise<PointSite> {
    const former = new PointSite();
    await former.put('{a}1', 'old').backup();
    return former;
  }

  it('D695: chooses by time as cat does, if a clock was set back before the applied point', async () => {
    site.nowMs += hourMs;
    await site.put('{a}1', '2').point();
    site.nowMs -= hourMs;
    await site.delete('{a}1').point();
    await standby.follow();
    const at = { ms: (await site.point()).cutEndMs, text: 'TIME' };
    expect(await chooseState(site.repository, { at })).to.nested.include({ 'point.number': 1 });
    expect(await standby.refuse({ at })).to.include('add --rewind with --point 1');
  });

  it('D695: chooses by time as cat does, if only a backup without a point is early enough', async () => {
    site.nowMs -= hourMs;
    const { id } = await site.put('{a}1', '2').manualBackup();
    const { cutEndMs } = await site.delete('{a}1').point();
    await standby.follow();
    const at = { ms: cutEndMs, text: 'TIME' };
    expect(await chooseState(site.repository, { at })).to.nested.include({ 'manifest.id': id });
    expect(await standby.refuse({ at })).to.include(`later writes than backup ${id}`);
  });

  it('D766: needs --rewind for the backup at which an interrupted promotion has stopped', async () => {
    await site.put('{a}1', '2').point();
    await site.flush().point();
    await standby.follow();
    const topology: StandbyClient['topology'] = () =>
      cluster.record.applied?.point === 1
        ? Promise.reject(new Error('killed'))
        : cluster.client.topology();
    await readFailure(standby.promote({ point: 2, rewind: true }, { topology }));
    expect(await standby.refuse({}, noLocation)).to.match(
      /to point 2, .*add --rewind with --point 1 and --force, without the location/,
    );
    await standby.promote({ point: 1, rewind: true }, {}, noLocation);
    await standby.expectPoint(1);
  });

  it('D766: applies no points that a source has given up when it was put back', async () => {
    for (let n = 0; n < 5; n++) site.put('{a}1', 'given up');
    await site.point();
    const putBack = new PointSite(site.store, site.clock);
    for (const [number, content] of site.contents) putBack.contents.set(number, content);
    await putBack
      .put('{a}1', 'old')
      .put('{b}1', 'old')
      .put('{c}1', 'new')
      .put('{c}2', 'new')
      .backup();
    await standby.promote({});
    expect(await cluster.readContent()).to.deep.equal(putBack.contents.get(3));
  });

  it('D768: is not planned in hindsight, because the source may have writes that are in no point', async () => {
    await standby.promote({});
    expect(await standby.refuse({ planned: true })).to.include('known to have all writes');
  });

  it('knows the change numbers of a point after a restart of the log', async () => {
    const source = standby.openSource();
    const before = await site.point();
    await site.restart().backup();
    const after = await site.point();
    for (const { number: point, hash } of [before, after])
      expect(await source.readDetails({ point, hash, backup: '' })).to.include({ changes: 6n });
  });

  it('advises a point that is applied in part, and its location', async () => {
    await site.put('{a}1', '2').put('{b}1', '2').point();
    await standby.interruptTarget();
    const source = standby.openSource(await createFormerSite());
    expect(await standby.refuse({}, { source })).to.include(
      'use the location that has this state, with --point 2',
    );
    await standby.promote({ point: 2 });
    await standby.expectPoint(2);
  });

  it('advises dropping --rewind, with which the number would mean a point of another log', async () => {
    const { id: targetId = 0 } = cluster.record.target ?? {};
    await cluster.client.promoteStandby({ targetId, finished: false });
    const source = standby.openSource(await createFormerSite());
    expect(await standby.refuse({ point: 1, rewind: true }, { source })).to.include(
      'finish it with --point 1 and no --rewind',
    );
    await standby.promote({ point: 1 }, {}, { source });
    await standby.expectPoint(1);
  });
});
