import { expect } from 'chai';
import { mkdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { itAtFullSize } from '../../support/cases.js';
import { withLoad } from '../support/background-load.js';
import { bytes } from '../support/fixture.js';
import { argv } from '../support/quorate-command.js';
import { RecoverySites, type Site } from '../support/recovery-sites.js';
import type { RunningCommand } from '../support/running-command.js';
import { splitShard } from './split-shard.js';
import {
  follow,
  get,
  moveLeader,
  put,
  waitMs,
  waitUntilApplied,
  waitUntilReady,
} from './standby-sites.js';

// Each test continues with the clusters that the previous one left.
describe('the operation of a standby of three nodes', function () {
  this.timeout(300_000);
  let sites: RecoverySites;
  let primary: Site;
  let standby: Site;
  let points: RunningCommand;
  let agent: RunningCommand;
  let written = 0;

  const write = async (): Promise<void> => {
    await put(primary, `key:${written}`, String(written));
    written++;
  };
  const catchUp = async (): Promise<void> =>
    waitUntilApplied(standby, agent, await sites.waitForFreshPoint(points));

  async function expectAllKeys(site: Site): Promise<void> {
    const numbers = Array.from({ length: written }, (_, n) => String(n));
    expect(await Promise.all(numbers.map((n) => get(site, `key:${n}`)))).to.eql(numbers);
  }

  function waitUntilHealthy(): Promise<void> {
    return standby.cluster.waitFor('the standby is healthy', waitMs, async () => {
      return (await standby.quorate.run(['cluster', 'status'])).code === 0;
    });
  }

  before(async () => {
    sites = new RecoverySites();
    primary = await sites.startPrimary({ nodes: 1 });
    await write();
    [points, standby] = await Promise.all([
      sites.takePoints(primary),
      sites.startEmptyNodes('standby'),
    ]);
    agent = follow(sites, standby, 2);
    await catchUp();
  });
  after(() => sites.stop());

  it('refuses to split, merge or pin its slots, and to be backed up, searched or restored into', async () => {
    const { quorate, client } = standby;
    const { slots } = await client.topology();
    for (const line of [
      'shard split 1',
      'shard merge 2 --into 1',
      'shard create --replicas 1',
      'slot pin a --shard 1',
    ])
      await quorate.expect(line, 1, /is a standby, whose shards and slots are fixed/);
    expect((await client.topology()).slots).to.eql(slots);
    const path = join(sites.directory, 'copy');
    await quorate.expect(argv`backup create ${path}`, 2, /is a standby/);
    await quorate.expect(argv`backup create ${path} --per-shard`, 2, /is a standby/);
    await quorate.expect('kv big --timeout 5s', 3, /is a standby/);
    await quorate.expect('recover advance', 2, /a standby needs no advance/);
    const restore = argv`backup restore ${sites.location} --shards 2`;
    await quorate.expect(restore, 2, /was not created by this restore/);
  });

  itAtFullSize('survives a rolling restart that waits for /readyz', () =>
    withLoad({ perSecond: 5 }, write, async () => {
      const { cluster } = standby;
      for (const node of cluster.ids) {
        await cluster.terminate(node);
        cluster.startNode(node);
        await waitUntilReady(standby, node);
      }
      await catchUp();
    }),
  );

  it('replaces a node that has lost its disk, and its replicas are equal afterwards', () =>
    withLoad({ perSecond: 5 }, write, async () => {
      const { cluster, client, quorate } = standby;
      await client.changeCluster({ kind: 'setSetting', name: 'suspectAfterMs', value: 2000 });
      await client.changeCluster({ kind: 'setSetting', name: 'downAfterMs', value: 4000 });
      await cluster.kill(3);
      rmSync(cluster.node(3).directory, { recursive: true });
      cluster.nodes[2] = { ...cluster.node(3), joins: true };
      cluster.startNode(3);
      await waitUntilReady(standby, 3);
      await cluster.waitFor('node 3 is removed', waitMs, async () => {
        const { nodes } = await client.topology();
        return nodes.find(({ nodeId }) => nodeId === 3)?.state === 'removed';
      });
      await waitUntilHealthy();
      await catchUp();
      await quorate.expect('cluster check --timeout 45s', 0, /^ok: 2 shards/m);
    }));

  it('is promoted with the new node as a leader, and then expires keys and leases', async () => {
    const { client, cluster, quorate } = standby;
    const { lease } = await primary.client.grant({ key: bytes('lease'), ttlMs: 15_000 });
    await primary.client.put({ key: bytes('leased'), value: bytes('1'), lease });
    await primary.client.put({ key: bytes('expiring'), value: bytes('1'), ttlMs: 15_000 });
    await sites.waitForFreshPoint(points);
    await points.stop();
    await primary.cluster.kill(1);
    await moveLeader(standby, 1, 3);
    await quorate.expect(argv`standby promote ${sites.location} --timeout 45s`, 0, /^promoted/);
    await expectAllKeys(standby);
    await cluster.waitFor('the expired keys are removed', waitMs, async () => {
      const figures = await Promise.all([1, 2].map((shardId) => client.shardFigures({ shardId })));
      return figures.reduce((sum, { keys }) => sum + keys, 0) === written;
    });
  });

  itAtFullSize(
    'splits once it is promoted, and fails back through restore points of its own',
    async () => {
      sites.location = join(sites.directory, 'second-backups');
      mkdirSync(sites.location);
      points = await sites.takePoints(standby);
      const home = await sites.startEmptyNodes('home', { nodes: 1 });
      agent = follow(sites, home, 1);
      await splitShard(
        standby,
        Array.from({ length: 8 }, (_, n) => `key:${n}`),
      );
      await put(standby, 'abroad', '1');
      await waitUntilApplied(home, agent, 1);
      await home.quorate.expect(
        argv`standby promote ${sites.location} --planned --primary ${standby.cluster.endpoints.join()} --timeout 45s`,
        0,
        /^promoted/,
      );
      await expectAllKeys(home);
      expect(await get(home, 'abroad')).to.equal('1');
    },
  );
});
