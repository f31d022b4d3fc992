import { expect } from 'chai';
import type { ChildProcess } from 'node:child_process';
import { join } from 'node:path';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { withLoad } from '../support/background-load.js';
import { bytes, startCluster, type RunningCluster } from '../support/fixture.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';
import { warmHosts } from '../support/node-hosts.js';

/**
 * Restores a backup into a one-shard cluster, kills the restore midway, and repeats it. Returns all
 * restored keys.
 */
async function restoreAfterKill(folder: string, directory: string): Promise<readonly string[]> {
  const flags = { 'cluster-id': 'new' };
  const cluster = await LocalCluster.prepare({
    launcher: warmHosts,
    nodes: 1,
    directory,
    basePort: 0,
    flags,
  });
  const quorate = new QuorateCommand(cluster.endpoints);
  const restore = argv`backup restore ${folder} --shards 1 --replicas 1`;
  try {
    cluster.startNode(1);
    await cluster.waitFor('the node answers', 30_000, async () => !!(await cluster.status(1)));
    let process: ChildProcess | undefined;
    const killed = quorate.run(restore, '', (_, child) => (process = child));
    await cluster.waitFor('some slots serve', 30_000, async () => {
      const { groups = [] } = (await cluster.status(1)) ?? {};
      return groups.some(({ slots }) => slots > 0);
    });
    process?.kill('SIGKILL');
    expect((await killed).code).to.equal(null);
    await quorate.expect(restore, 0, /cluster 'new' has backup/);
    await quorate.expect('cluster check', 0, /ok/);
    const { out } = await quorate.run(['kv', 'dump']);
    return [...out.matchAll(/"key":"([^"]+)"/g)].map(([, key = '']) => key).sort();
  } finally {
    await cluster.stop();
  }
}

describe('quorate backup create', function () {
  this.timeout(600_000);

  // Each test continues with the backups of the previous one.
  let running: RunningCluster;
  let quorate: QuorateCommand;
  let folder: string;

  before(async () => {
    running = await startCluster({ nodes: 3, shards: 3 });
    quorate = new QuorateCommand(running.cluster.endpoints);
    folder = join(running.directory, 'backup');
  });
  after(() => running.stop());

  it('takes a consistent full backup during writes', async () => {
    const { client } = running;
    await client.put({ key: bytes('large'), value: Buffer.alloc(900_000, 'x') });
    await client.command(bytes('list'), ['RPUSH', 'list', 'a', 'b']);
    let written = 0;
    const extendChain = (): Promise<unknown> =>
      client.put({ key: bytes(`chain-${written++}`), value: bytes('x') });
    // The rate is high, so that an inconsistent cut would have writes between its shards.
    await withLoad({ perSecond: 200 }, extendChain, async (load) => {
      await load.waitForSteps();
      await quorate.expect(argv`backup create ${folder}`, 0, /is complete: [\d,]+ keys/);
      await load.waitForSteps();
    });
    const { out } = await quorate.run(['backup', 'cat', folder]);
    const numbers = [...out.matchAll(/"key":"chain-(\d+)"/g)].map(([, n]) => Number(n));
    expect(numbers.length).to.be.greaterThan(0);
    expect(numbers.length, 'chain').to.equal(Math.max(...numbers) + 1);
    expect(numbers.length).to.be.lessThan(written);
    expect(out)
      .to.match(/"key":"large"/)
      .and.match(/"key":"list"/);
  });

  it('copies only the changed slots into an incremental backup', async () => {
    const { client } = running;
    await quorate.expect(argv`backup create ${folder}`, 0, /is complete/);
    await client.put({ key: bytes('new'), value: bytes('x') });
    const last = argv`backup create ${folder} --since latest --per-shard`;
    await quorate.expect(last, 0, /complete: .*; 1 of [\d,]+ slots were copied/);
    await quorate.expect(argv`backup list ${folder}`, 0, /one per shard/);
    await quorate.expect(argv`backup create ${folder} --rate fast`, 2, /--rate must be a number/);
  });

  it('makes backups that can be restored into a one-shard cluster', async () => {
    const { cluster, directory } = running;
    const { out: all } = await quorate.run(['kv', 'dump']);
    await cluster.stop();
    const restored = await restoreAfterKill(folder, join(directory, 'new'));
    expect(restored).to.deep.equal(
      [...all.matchAll(/"key":"([^"]+)"/g)].map(([, key = '']) => key).sort(),
    );
  });
});
