import { expect } from 'chai';
import type { ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { constants, tmpdir } from 'node:os';
import { join } from 'node:path';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import {
  diskNemesisBase,
  readFailedCalls,
  harmlessFailurePattern,
  writeFaultSettings,
  healthyDiskSettings,
  type DiskFaultSettings,
} from '../../../jepsen/nemesis/disk.js';
import { bytes, expectEqualReplicas, text, withCluster } from '../support/fixture.js';

const { EIO, ENOSPC } = constants.errno;
const errors: readonly (readonly [string, DiskFaultSettings])[] = [
  ['EIO of a write', { ...healthyDiskSettings, writeError: EIO, left: -1 }],
  ['EIO of one write', { ...healthyDiskSettings, writeError: EIO, left: 1 }],
  ['EIO of a sync', { ...healthyDiskSettings, syncError: EIO, left: -1 }],
  ['EIO of one sync', { ...healthyDiskSettings, syncError: EIO, left: 1 }],
  ['ENOSPC', { ...healthyDiskSettings, writeError: ENOSPC, left: -1 }],
];

function isRunning({ exitCode, signalCode }: ChildProcess): boolean {
  return exitCode === null && signalCode === null;
}

describe('a node whose disk fails', function () {
  this.timeout(180_000);

  it('R46: names the remedy when it cannot start because its disk is full', async function () {
    const folder = mkdtempSync(join(tmpdir(), 'quorate-full-'));
    const cluster = await LocalCluster.prepare({ nodes: 1, directory: folder, basePort: 0 });
    try {
      if ((await diskNemesisBase.probe({ folder })) !== undefined) this.skip();
      const environment = diskNemesisBase.environmentOf(folder, 1, `${cluster.node(1).directory}/`);
      writeFaultSettings(folder, 1, { ...healthyDiskSettings, writeError: ENOSPC, left: -1 });
      const node = cluster.startNode(1, {}, environment);
      if (isRunning(node)) await once(node, 'exit');
      expect(cluster.logTail(1)).to.match(/is full: free space there, then start the node again/);
    } finally {
      await cluster.stop();
      rmSync(folder, { recursive: true, force: true });
    }
  });

  it('R45 R46: exits after a single I/O error of any kind, and has every acknowledged write after a restart', async function () {
    const folder = mkdtempSync(join(tmpdir(), 'quorate-disk-'));
    try {
      // The test uses the disk shim of jepsen/, which needs a C compiler.
      if ((await diskNemesisBase.probe({ folder })) !== undefined) this.skip();
      await withCluster({}, async (fixture) => {
        const { cluster, client } = fixture;
        const acknowledged = new Map<string, string>();
        const put = async (key: string, value: string): Promise<void> => {
          await client.put({ key: bytes(key), value: bytes(value) });
          acknowledged.set(key, value);
        };
        const { directory } = cluster.node(2);
        for (const [name, badness] of errors) {
          await cluster.kill(2);
          const node = cluster.startNode(
            2,
            {},
            diskNemesisBase.environmentOf(folder, 2, `${directory}/`),
          );
          await cluster.waitUntilReady(30_000);
          await put(`${name} before`, 'v');
          expect(isRunning(node), name).to.equal(true);
          let seen = readFailedCalls(folder, 2).length;
          writeFaultSettings(folder, 2, badness);
          const deadline = performance.now() + 60_000;
          for (let n = 0; isRunning(node); n++) {
            await put(`${name} ${n}`, 'v'.repeat(1000));
            const failures = readFailedCalls(folder, 2).slice(seen);
            // The error may hit the cached topology file, which a node survives. In that case,
            // inject it again.
            if (
              failures.length > 0 &&
              failures.every((line) => harmlessFailurePattern.test(line))
            ) {
              seen += failures.length;
              writeFaultSettings(folder, 2, badness);
            }
            expect(
              performance.now(),
              `node 2 goes on after ${name}: ${failures.join('; ')}`,
            ).to.be.below(deadline);
          }
        }
        await cluster.kill(2);
        cluster.startNode(2);
        await cluster.waitUntilReady(30_000);
        for (const [key, value] of acknowledged)
          expect(text((await client.get({ key: bytes(key) })).kv?.value), key).to.equal(value);
        await expectEqualReplicas(fixture);
      });
    } finally {
      rmSync(folder, { recursive: true, force: true });
    }
  });
});
