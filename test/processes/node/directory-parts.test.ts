import { expect } from 'chai';
import { once } from 'node:events';
import { cpSync, mkdirSync, mkdtempSync, renameSync, rmSync, symlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { Identity } from '../../../src/config/identity.js';
import { chooseSize } from '../../support/cases.js';
import { bytes, expectEqualReplicas, followerOf, text, withCluster } from '../support/fixture.js';

/** Starts a node that is expected to exit by itself, and returns the end of its log. */
async function refusal(cluster: LocalCluster, node: number): Promise<string> {
  const child = cluster.startNode(node);
  if (child.exitCode === null) await once(child, 'exit');
  expect(child.exitCode, cluster.logTail(node)).to.equal(1);
  await cluster.kill(node);
  return cluster.logTail(node, 1);
}

describe("a node's data directory", function () {
  this.timeout(240_000);

  it('R24: is rejected if its Raft log or identity file is missing, but works if its storage engine files or cached topology are missing', () =>
    withCluster({}, async (fixture) => {
      const { cluster, client } = fixture;
      const { directory } = cluster.node(3);
      const aside = join(directory, 'aside');
      await client.put({ key: bytes('k'), value: bytes('v') });
      await cluster.kill(3);
      for (const [part, message] of [
        ['raft-log', /Raft log damaged.*the log is missing/],
        ['identity.json', /identity.json is missing/],
      ] as const) {
        const path = join(directory, part);
        renameSync(path, aside);
        expect(await refusal(cluster, 3)).to.match(message);
        // The second start must fail too: the first attempt must not leave files that look like a
        // new node's.
        expect(await refusal(cluster, 3)).to.match(message);
        rmSync(path, { recursive: true, force: true });
        renameSync(aside, path);
      }
      for (const part of ['state', 'topology.json']) {
        rmSync(join(directory, part), { recursive: true });
        cluster.startNode(3);
        await cluster.waitUntilReady(30_000);
        await expectEqualReplicas(fixture);
        await cluster.kill(3);
      }
    }));

  it('R24: is rejected at the first Raft heartbeat if it is an old copy that lacks entries which the node has acknowledged', () =>
    withCluster({}, async (fixture) => {
      const { cluster, client, directory } = fixture;
      const put = (name: string): Promise<unknown> =>
        client.put({ key: bytes(name), value: bytes('v') });
      await put('before');
      const node = await followerOf(cluster);
      const place = cluster.node(node).directory;
      const older = join(directory, 'older');
      await cluster.kill(node);
      cpSync(place, older, { recursive: true });
      cluster.startNode(node);
      await cluster.waitUntilReady(30_000);
      for (let n = 0; n < 10; n++) await put(`k${n}`);
      await expectEqualReplicas(fixture);
      await cluster.kill(node);
      rmSync(place, { recursive: true });
      renameSync(older, place);
      expect(await refusal(cluster, node)).to.match(/which this node has acknowledged, is not in/);
      expect(await refusal(cluster, node)).to.match(/identity.json was given up/);
      await put('after');
    }));

  it('R43: can be used again after a kill during its first start', async () => {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-first-'));
    const cluster = await LocalCluster.prepare({ nodes: 1, directory, basePort: 0 });
    const place = cluster.node(1).directory;
    try {
      Identity.open({ directory: place, clusterId: 'local', nodeId: 1 });
      // An empty raft-log directory is normal, because a separate disk may be mounted there.
      mkdirSync(join(place, 'raft-log'));
      cluster.startNode(1);
      await cluster.waitFor(
        'an answer',
        30_000,
        async () => (await cluster.status(1)) !== undefined,
      );
    } finally {
      await cluster.stop();
      rmSync(directory, { recursive: true });
    }
  });

  for (const engine of chooseSize({ small: ['rocksdb'], full: ['rocksdb', 'memory'] })) {
    it(`is locked against a second process, even through a different path, while a node with --engine ${engine} runs`, () =>
      withCluster({ nodes: 1, flags: { engine } }, async ({ cluster, client, directory }) => {
        const twins = await LocalCluster.prepare({
          nodes: 1,
          directory: join(directory, 'twin'),
          basePort: 0,
          flags: { engine },
        });
        try {
          rmSync(twins.node(1).directory, { recursive: true });
          symlinkSync(cluster.node(1).directory, twins.node(1).directory);
          await client.put({ key: bytes('k'), value: bytes('v') });
          const holder = `in use by another process (pid ${cluster.pid(1)})`;
          expect(await refusal(twins, 1)).to.contain(holder);
          await client.put({ key: bytes('l'), value: bytes('w') });
          await cluster.kill(1);
          cluster.startNode(1);
          await cluster.waitUntilReady(30_000);
          for (const [key, value] of [
            ['k', 'v'],
            ['l', 'w'],
          ] as const)
            expect(text((await client.get({ key: bytes(key) })).kv?.value)).to.equal(value);
        } finally {
          await twins.stop();
        }
      }));
  }
});
