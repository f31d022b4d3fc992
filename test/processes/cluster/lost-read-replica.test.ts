import { expect } from 'chai';
import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { LocalCluster } from '../../../src/testing/local-cluster.js';
import { itAtFullSize } from '../../support/cases.js';
import { fixedDisk, nearlyFull } from '../support/fixed-disk.js';
import { processClock } from '../../../src/runtime/clock.js';
import { pollUntil } from '../../../src/runtime/retry.js';
import { bytes, text } from '../support/fixture.js';
import { argv } from '../support/quorate-command.js';
import {
  reader,
  startReaderCluster,
  waitMs,
  type ReaderCluster,
} from '../support/reader-cluster.js';

describe('a cluster with a read replica, after the loss of disks', function () {
  this.timeout(300_000);
  let running: ReaderCluster;
  let cluster: LocalCluster;

  before(async () => {
    running = await startReaderCluster({ nodeEnvironment: () => ({ NODE_OPTIONS: fixedDisk }) });
    ({ cluster } = running);
    await running.waitUntilComplete();
  });
  after(() => running.stop());

  it('D668: recovers the shards from it by force, and then makes it a reader again', async () => {
    for (const id of cluster.ids) await cluster.kill(id);
    const at = ['--data-directory', cluster.node(reader).directory];
    const [listing, plan] = [join(running.directory, 'listing'), join(running.directory, 'plan')];
    writeFileSync(
      listing,
      (await running.quorate.expect(argv`recover list ${at} -o json`, 0, /replicas/)).out,
    );
    writeFileSync(
      plan,
      (await running.quorate.expect(argv`recover plan ${listing}`, 0, /of node 4/)).out,
    );
    await running.quorate.expect(
      argv`recover apply ${at} --plan ${plan} --yes`,
      0,
      /recovers: shard 1/,
    );
    for (const id of cluster.ids) cluster.startNode(id);
    await cluster.waitUntilReady(waitMs);
    await running.waitUntilComplete();
    expect(text((await running.client.get({ key: bytes('key-0') })).kv?.value)).to.equal('key-0');
  });

  itAtFullSize('replaces it by an empty node at its address, and decommissions that', async () => {
    await cluster.kill(reader);
    rmSync(cluster.node(reader).directory, { recursive: true });
    // A draining node can be replaced at once, whereas another must be away for `downAfterMs`.
    await running.client.changeCluster({ kind: 'drain', node: reader });
    cluster.startNode(reader);
    await running.waitUntilComplete();
    await running.quorate.expect('node decommission 5', 0, /node 5: removed/);
    await cluster.waitFor('no shard has a reader', waitMs, async () => {
      const status = await cluster.status(1);
      return status?.groups.every(({ readers = [] }) => readers.length === 0) === true;
    });
  });

  itAtFullSize('refuses another one whose disk is too small', async () => {
    const { node } = await cluster.addNode({ role: 'reader', ...nearlyFull });
    cluster.allowExit(node, true);
    await pollUntil(
      processClock,
      { intervalMs: 50, timeoutMs: waitMs },
      () => !cluster.isRunning(node),
    );
    expect(cluster.logTail(node, 3)).to.match(/has only 0 B free .* larger disk/);
  });
});
