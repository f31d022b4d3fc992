import { expect } from 'chai';
import { once } from 'node:events';
import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { LocalCluster } from '../../../src/testing/local-cluster.js';
import { LoopbackNetwork } from '../../../src/testing/network/loopback.js';
import { allLinks } from '../../../src/testing/network/network.js';
import { bytes, startCluster, text, type RunningCluster } from '../support/fixture.js';
import { argv } from '../support/quorate-command.js';
import { ReusedQuorateCommand } from '../support/reused-command.js';

const reader = 4;
const waitMs = 90_000;

describe('a cluster with a read replica', function () {
  this.timeout(300_000);
  let network: LoopbackNetwork;
  let running: RunningCluster;
  let cluster: LocalCluster;
  let quorate: ReusedQuorateCommand;
  let written = 0;

  before(async () => {
    network = new LoopbackNetwork();
    running = await startCluster({ network, startMsMax: waitMs });
    ({ cluster } = running);
    quorate = new ReusedQuorateCommand(cluster.endpoints);
    await writeKeys();
    await cluster.addReader();
  });
  after(() => running.stop());

  async function writeKeys(): Promise<void> {
    const keys = Array.from({ length: 10 }, () => bytes(`key-${written++}`));
    await Promise.all(keys.map((key) => running.client.put({ key, value: key })));
  }

  /** Waits until the reader is ready, holds every key, and is a voter in no shard. */
  function waitUntilComplete(): Promise<void> {
    return cluster.waitFor('the reader has all data', waitMs, async () => {
      const { groups = [], nodeId = 0 } = (await cluster.status(reader)) ?? {};
      const { shards } = await running.client.topology();
      return (
        groups.length === shards.length &&
        groups.every(
          ({ voters, readers }) => voters.length === 3 && readers?.join() === `${nodeId}`,
        ) &&
        groups.reduce((sum, { keys }) => sum + keys, 0) === written &&
        (await fetch(`http://${cluster.node(reader).httpAddress}/readyz`)).ok
      );
    });
  }

  /** Starts a split or merge, injects the fault, and keeps writing until the operation is done. */
  async function reshardDuring(
    command: Parameters<RunningCluster['client']['changeCluster']>[0],
    injectFault: () => Promise<void> | void,
  ): Promise<void> {
    const { version } = await running.client.changeCluster(command);
    await injectFault();
    await cluster.waitFor('the operation is done', waitMs, async () => {
      await writeKeys();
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
    await waitUntilComplete();
    await quorate.expect('node list', 0, /4 \(reader\) +up/);
    await quorate.expect('shard show 1', 0, /4 +\d+ +reader/);
    const metrics = await fetch(`http://${cluster.node(reader).httpAddress}/metrics`);
    expect(await metrics.text()).to.match(/^quorate_reader_lag_seconds \d/m);
  });

  it('D666: fails no write and finishes a split while it is paused, partitioned or killed', async () => {
    const split = { kind: 'splitShard', shard: 1, into: 2 } as const;
    await reshardDuring(split, () => cluster.pause(reader));
    cluster.resume(reader);
    await waitUntilComplete();
    const links = allLinks(cluster.ids).filter(({ from, to }) => from === reader || to === reader);
    await reshardDuring(split, () => network.cut(links));
    expect(await network.countAffected()).to.be.above(0);
    await network.cut([]);
    await waitUntilComplete();
    await reshardDuring(split, () => cluster.kill(reader));
    await reshardDuring({ kind: 'mergeShard', shard: 3, into: [1] }, () => undefined);
    await cluster.waitFor('the status is healthy, with a warning', waitMs, async () => {
      const { code, out } = await quorate.run(['cluster', 'status']);
      return code === 0 && out.includes('read replica 4 does not answer');
    });
  });

  it('refuses to restart it as a voter, and lets it catch up as a reader', async () => {
    await expectRefusedStart({ role: 'voter' }, 'node 4 is a reader, and its role cannot change');
    cluster.startNode(reader);
    await waitUntilComplete();
  });

  it('D668: recovers the shards from it by force, and then makes it a reader again', async () => {
    for (const id of cluster.ids) await cluster.kill(id);
    const at = ['--data-directory', cluster.node(reader).directory];
    const [listing, plan] = [join(running.directory, 'listing'), join(running.directory, 'plan')];
    writeFileSync(
      listing,
      (await quorate.expect(argv`recover list ${at} -o json`, 0, /replicas/)).out,
    );
    writeFileSync(plan, (await quorate.expect(argv`recover plan ${listing}`, 0, /of node 4/)).out);
    await quorate.expect(argv`recover apply ${at} --plan ${plan} --yes`, 0, /recovers: shard 1/);
    for (const id of cluster.ids) cluster.startNode(id);
    await cluster.waitUntilReady(waitMs);
    await waitUntilComplete();
    expect(text((await running.client.get({ key: bytes('key-0') })).kv?.value)).to.equal('key-0');
  });

  it('replaces it by an empty node at its address, and decommissions that', async () => {
    await cluster.kill(reader);
    rmSync(cluster.node(reader).directory, { recursive: true });
    // A draining node can be replaced at once, whereas another must be away for `downAfterMs`.
    await running.client.changeCluster({ kind: 'drain', node: reader });
    cluster.startNode(reader);
    await waitUntilComplete();
    await quorate.expect('node decommission 5', 0, /node 5: removed/);
    await cluster.waitFor('no shard has a reader', waitMs, async () => {
      const status = await cluster.status(1);
      return status?.groups.every(({ readers = [] }) => readers.length === 0) === true;
    });
  });
});
