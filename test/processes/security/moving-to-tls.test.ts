import { expect } from 'chai';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { QuorateClient } from '../../../src/client/index.js';
import { Certificates } from '../../auth/certificates.js';
import { startLoadForEach } from '../support/background-load.js';
import { bytes, text, withCluster } from '../support/fixture.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';

describe('a running cluster without TLS', function () {
  this.timeout(120_000);
  let old: Certificates;
  let next: Certificates;

  before(async () => {
    old = await Certificates.make();
    next = await Certificates.make();
    const both = [old, next]
      .map((ca) => readFileSync(join(ca.directory, 'ca.crt'), 'utf8'))
      .join('');
    for (const { anyNode } of [old, next]) writeFileSync(join(anyNode, 'ca.crt'), both);
  });
  after(() => {
    old.remove();
    next.remove();
  });

  it('moves to TLS, rotates its CA and enables permissions, without a failed request', () =>
    withCluster({ nodes: 3, shards: 2 }, async ({ cluster, client: plain, directory }) => {
      const { endpoints } = cluster;
      const secure = new QuorateClient({ endpoints, tls: old.anyNode, timeoutMs: 20_000 });
      let client = plain;
      const load = startLoadForEach(['a', 'b', 'c', 'd'], 40, async (key, turn) => {
        await client.increment({ key: bytes(key), delta: 1 });
        const { kv } = await client.get({ key: bytes(key) });
        expect(text(kv?.value), key).to.equal(String(turn + 1));
      });

      const statuses = () => Promise.all(endpoints.map((endpoint) => client.status(endpoint)));
      const isWhole = async (): Promise<boolean> => {
        const all = await statuses().catch(() => []);
        return (
          all.length === 3 &&
          all.every(
            ({ peers, groups }) =>
              peers.every(({ connected }) => connected) &&
              groups.every(({ leaderNode, restoring }) => leaderNode > 0 && !restoring),
          )
        );
      };
      const restartAll = async (flags: Readonly<Record<string, string>>): Promise<void> => {
        for (const { node } of cluster.nodes) {
          await cluster.terminate(node);
          cluster.startNode(node, flags);
          await cluster.waitFor('all nodes are connected', 30_000, isWhole);
          await load.waitForSteps(2);
        }
      };

      try {
        await load.waitForSteps(2);
        const quorate = new QuorateCommand(endpoints);
        const backup = argv`backup create ${join(directory, 'backup')}`;
        await restartAll({ tls: old.anyNode, 'tls-mode': 'prefer' });
        expect((await statuses()).map(({ tls }) => tls)).to.deep.equal(Array(3).fill('prefer'));
        client = secure;
        await load.waitForSteps(2);
        plain.close();
        await cluster.waitFor('no client without TLS', 10_000, async () => {
          const open = (await statuses()).map(({ plainConnections = 0 }) => plainConnections);
          // One connection remains: the fixture's own client has no TLS, and watches the topology
          // at one node.
          return open.reduce((sum, count) => sum + count) <= 1;
        });
        await restartAll({ tls: next.anyNode });
        expect((await statuses()).map(({ tls }) => tls)).to.deep.equal(Array(3).fill('require'));
        const tls = argv`--tls ${next.anyNode}`;
        await quorate.expect(argv`${backup} ${tls}`, 0, /is complete/);
        await client.changeCluster({ kind: 'enableRights', enabled: true });
        await load.waitForSteps(2);
        await load.stop();
      } finally {
        load.abort();
        secure.close();
      }
    }));
});
