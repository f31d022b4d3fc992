import { expect } from 'chai';
import { once } from 'node:events';
import type { LocalCluster } from '../../../src/testing/local-cluster.js';
import { LoopbackNetwork } from '../../../src/testing/network/loopback.js';
import { allLinks } from '../../../src/testing/network/network.js';
import {
  reader,
  startReaderCluster,
  waitMs,
  type ReaderCluster,
} from '../support/reader-cluster.js';

type Command = Parameters<ReaderCluster['client']['changeCluster']>[0];

describe('a cluster with a read replica', function () {
  this.timeout(300_000);
  let network: LoopbackNetwork;
  let running: ReaderCluster;
  let cluster: LocalCluster;

  before(async () => {
    network = new LoopbackNetwork();
    running = await startReaderCluster({ network });
    ({ cluster } = running);
  });
  after(() => running.stop());

  /** Starts a split or merge, injects the fault, and keeps writing until the operation is done. */
  async function reshardDuring(
    command: Command,
    injectFault: () => Promise<void> | void,
  ): Promise<void> {
    const { version } = await running.client.changeCluster(command);
    await injectFault();
    await cluster.waitFor('the operation is done', waitMs, async () => {
      await running.writeKeys();
      const topology = await running.client.topology();
      return (
        topology.version > version && topology.operations.every(({ state }) => state === 'done')
      );
    });
  }

  async function expectRefusedStart(flags: Record<string, string>, message: string): Promise<void> {
    cluster.allowExit(reader, true);
    await once(cluster.startNode(reader, flags), 'exit');
    cluster.allowExit(reader, false);
    expect(cluster.logTail(reader, 3)).to.contain(message);
  }

  it('copies the data to it, and shows it to the operator', async () => {
    await running.waitUntilComplete();
    await running.quorate.expect('node list', 0, /4 \(reader\) +up/);
    await running.quorate.expect('shard show 1', 0, /4 +\d+ +reader/);
    const metrics = await fetch(`http://${cluster.node(reader).httpAddress}/metrics`);
    expect(await metrics.text()).to.match(/^quorate_reader_lag_seconds \d/m);
  });

  it('D666: fails no write and finishes a split while it is paused, partitioned or killed', async () => {
    // Each split moves only a few slots, so that it finishes quickly.
    const split = (first: number): Command => ({
      kind: 'splitShard',
      shard: 1,
      into: 2,
      shares: [[{ first, last: first + 511 }]],
    });
    await reshardDuring(split(0), () => cluster.pause(reader));
    cluster.resume(reader);
    await running.waitUntilComplete();
    const links = allLinks(cluster.ids).filter(({ from, to }) => from === reader || to === reader);
    await reshardDuring(split(512), () => network.cut(links));
    expect(await network.countAffected()).to.be.above(0);
    await network.cut([]);
    await running.waitUntilComplete();
    await reshardDuring(split(1024), () => cluster.kill(reader));
    await reshardDuring({ kind: 'mergeShard', shard: 3, into: [1] }, () => undefined);
    await cluster.waitFor('the status is healthy, with a warning', waitMs, async () => {
      const { code, out } = await running.quorate.run(['cluster', 'status']);
      return code === 0 && out.includes('read replica 4 does not answer');
    });
  });

  it('refuses to restart it as a voter, and lets it catch up as a reader', async () => {
    await expectRefusedStart({ role: 'voter' }, 'node 4 is a reader, and its role cannot change');
    cluster.startNode(reader);
    await running.waitUntilComplete();
  });
});
