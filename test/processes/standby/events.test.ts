import { expect } from 'chai';
import { existsSync, mkdirSync, readdirSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { logDirectory, pointPath } from '../../../src/backup/format/point-file.js';
import { PointLog } from '../../../src/backup/points/point-log.js';
import { supportedClusterLevel } from '../../../src/config/level.js';
import { isFullSize, itAtFullSize } from '../../support/cases.js';
import { argv } from '../support/quorate-command.js';
import { RecoverySites, type Site } from '../support/recovery-sites.js';
import type { RunningCommand } from '../support/running-command.js';
import { askRedis, follow, get, put, readAppliedPoint, waitUntilApplied } from './standby-sites.js';

// Each test continues with the clusters that the previous one left.
describe('a standby whose commands and files fail', function () {
  this.timeout(300_000);
  let sites: RecoverySites;
  let primary: Site;
  let standby: Site;
  let points: RunningCommand;
  let agent: RunningCommand;

  const promote = (...flags: readonly string[]): readonly string[] =>
    argv`standby promote ${sites.location} --timeout 45s ${flags}`;
  const listPacks = (): readonly string[] =>
    readdirSync(join(sites.location, logDirectory)).filter((name) => name.endsWith('.pack'));
  const changeThreeKeys = (): Promise<unknown> =>
    askRedis(primary, ['SET key:1 changed', 'DEL key:2', 'SET added 1']);

  /** Lets the standby catch up, stops its agent, and returns the applied point. */
  async function catchUpAndStop(): Promise<number> {
    await waitUntilApplied(standby, agent, await sites.waitForFreshPoint(points));
    expect(await agent.stop(), agent.output).to.equal(0);
    return readAppliedPoint(standby);
  }

  async function restartPoints(flags: readonly string[] = []): Promise<void> {
    await points.stop();
    points = sites.run(primary, argv`backup run ${sites.location} --point-every 1s ${flags}`);
  }

  before(async () => {
    sites = new RecoverySites();
    primary = await sites.startPrimary({ nodes: 1, shards: 2, redis: true });
    await askRedis(
      primary,
      Array.from({ length: 200 }, (_, n) => `SET key:${n} ${n}`),
    );
    [points, standby] = await Promise.all([
      sites.takePoints(primary),
      sites.startEmptyNodes('standby', { nodes: 1 }),
    ]);
  });
  after(() => sites.stop());

  it('exits with code 2 and changes nothing if the location has no points, or the nodes are no standby', async () => {
    const plain = join(sites.directory, 'plain');
    await primary.quorate.expect(argv`backup create ${plain}`, 0, /is complete/);
    await standby.quorate.expect(argv`standby follow ${plain}`, 2, /has no restore points/);
    await standby.quorate.expect(promote(), 2, /not a standby/);
    expect((await standby.client.topology()).version).to.equal(0);
    await primary.quorate.expect(argv`standby follow ${sites.location}`, 2, /not a standby/);
    await primary.quorate.expect(promote('--force'), 2, /not a standby/);
    expect(await get(primary, 'key:1')).to.equal('1');
  });

  it('continues the first copy after its agent was killed', async () => {
    agent = follow(sites, standby, 1);
    await agent.waitForOutput(/copying backup/);
    await agent.stop('SIGKILL');
    agent = follow(sites, standby, 1);
    await catchUpAndStop();
  });

  it('exits with code 2 and changes nothing for another source, or a point that it has passed', async () => {
    const other = await sites.startPrimary({ nodes: 1, directory: join(sites.directory, 'other') });
    const location = join(sites.directory, 'other-backups');
    mkdirSync(location);
    const run = sites.run(other, argv`backup run ${location} --point-every 1s`);
    await run.waitForOutput(/is complete/);
    await run.stop();
    await other.cluster.kill(1);
    const { standby: before } = await standby.client.topology();
    await standby.quorate.expect(argv`standby follow ${location}`, 2, /holds another cluster/);
    await standby.quorate.expect(argv`standby promote ${location}`, 2, /holds another cluster/);
    await standby.quorate.expect(promote('--at', '2020-01-01T00:00Z'), 2, /no consistent backup/);
    await standby.quorate.expect(promote('--point', '1'), 2, /add --rewind/);
    await standby.quorate.expect(promote('--point', '999999'), 2, /has no point 999999/);
    expect((await standby.client.topology()).standby).to.eql(before);
  });

  itAtFullSize('exits with code 2 while new points arrive', async () => {
    // The command watches for two of the intervals that the newest point names. So the test stores a
    // point with a long interval, and then lets further points arrive quickly.
    await points.stop();
    const newest = await sites.findNewestPoint();
    points = sites.run(primary, argv`backup run ${sites.location} --point-every 1m`);
    await points.waitFor('a new point', async () => (await sites.findNewestPoint()) > newest);
    await points.stop();
    const promotion = sites.run(standby, promote());
    await promotion.waitForOutput(/watching for new points for 120 s/);
    await restartPoints();
    expect(await promotion.waitForExit()).to.equal(2);
    expect(promotion.output).to.contain('new points still arrive');
    expect((await standby.client.topology()).standby?.state).to.equal('following');
  });

  itAtFullSize('copies only the slots that differ after its next point was pruned', async () => {
    agent = follow(sites, standby, 1);
    const applied = await catchUpAndStop();
    await changeThreeKeys();
    await restartPoints(argv`--every 2s --keep 1 --keep-daily 0`);
    const next = join(sites.location, pointPath(applied + 1));
    await points.waitFor(
      'the next point is pruned',
      () => /is complete/.test(points.output) && !existsSync(next),
    );
    await restartPoints();
    agent = follow(sites, standby, 1);
    await catchUpAndStop();
    expect(agent.output).to.match(/^slots copied: 3$/m);
  });

  it('reports a damaged file, and moves on when a later backup is complete', async () => {
    const earlier = new Set(listPacks());
    await put(primary, 'key:3', 'changed');
    const point = await sites.waitForFreshPoint(points);
    await points.stop();
    for (const name of listPacks())
      if (!earlier.has(name)) writeFileSync(join(sites.location, logDirectory, name), 'damaged');
    agent = follow(sites, standby, 1);
    await agent.waitForOutput(/warning: .*point \d+.*; the agent keeps trying/);
    await agent.waitFor('the failure is reported', async () => {
      return (await standby.client.topology()).standby?.failure !== '';
    });
    await standby.quorate.expect('cluster status', 0, /the standby's agent is failing/);
    expect(await readAppliedPoint(standby)).to.be.below(point);
    await restartPoints(argv`--every 2s`);
    await points.waitForOutput(/is complete/);
    await restartPoints();
    await catchUpAndStop();
    expect((await standby.client.topology()).standby?.failure).to.equal('');
  });

  it('waits at a point that needs a higher cluster level, and asks for an upgrade', async () => {
    await points.stop();
    const log = new PointLog(sites.openStore());
    const { hash, ...newest } = await log.read(await sites.findNewestPoint());
    const [number, level] = [newest.number + 1, supportedClusterLevel + 1];
    await log.append({ ...newest, number, level, previousHash: hash });
    agent = follow(sites, standby, 1);
    await agent.waitForOutput(
      /needs cluster level .* run quorate cluster upgrade; the agent keeps/,
    );
    expect(await readAppliedPoint(standby)).to.equal(newest.number);
    await standby.quorate.expect(promote('--force'), 2, /needs cluster level/);
    await agent.stop();
    rmSync(join(sites.location, pointPath(number)));
    await restartPoints();
  });

  it('names the last intact point with exit code 3, and is promoted there on request, even after failures', async () => {
    // At full size, the test of the pruned point has made these changes.
    if (!isFullSize) await changeThreeKeys();
    await put(primary, 'kept', '1');
    const intact = await sites.waitForFreshPoint(points);
    await sites.waitForFreshPoint(points);
    await put(primary, 'lost', '1');
    await sites.waitForFreshPoint(points);
    await points.stop();
    rmSync(join(sites.location, pointPath(intact + 1)));
    await standby.quorate.expect(
      promote(),
      3,
      new RegExp(`last intact point is ${intact}, .*--point ${intact}`),
    );

    agent = follow(sites, standby, 1);
    await waitUntilApplied(standby, agent, intact);
    await agent.stop();
    // This is the state that a command leaves if it is killed after it has fixed the point.
    const targetId = (await standby.client.topology()).standby?.target?.id ?? 0;
    await standby.client.promoteStandby({ targetId, finished: false });
    await standby.quorate.expect('cluster status', 0, /promotion of this standby began/);
    const accept = promote('--point', String(intact));
    renameSync(sites.location, `${sites.location}-away`);
    await standby.quorate.expect(accept, 0, new RegExp(`^promoted at point ${intact},`));
    renameSync(`${sites.location}-away`, sites.location);
    await standby.quorate.expect(accept, 0, /^promoted at point .* was already promoted on /);
    // An operator who forgets --endpoints in a failback must not see a success.
    const other = join(sites.directory, 'other-backups');
    for (const command of [argv`promote ${other} --planned`, argv`follow ${other}`])
      await standby.quorate.expect(['standby', ...command], 2, /holds another cluster/);

    const keys = ['key:0', 'key:1', 'key:2', 'key:3', 'added', 'kept', 'lost'];
    const values = await Promise.all(keys.map((key) => get(standby, key)));
    expect(values).to.eql(['0', 'changed', undefined, 'changed', '1', '1', undefined]);
    await standby.quorate.expect(argv`standby follow ${sites.location}`, 0, /no longer needed/);
  });
});
