import { expect } from 'chai';
import { readFileSync } from 'node:fs';
import { Ballast } from '../../../jepsen/ballast.js';
import { sumMetric } from '../../../scripts/bench/node-metrics.js';
import { findRoles, shard, withCluster } from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';

/**
 * The retained log is short. The election timeout is 3 s, because a new leader might have to send a
 * second snapshot. The rate limit makes the snapshot last two seconds.
 */
const flags = { 'log-kept-mib': '1', 'election-ticks': '120', 'bulk-mib-per-second': '16' };

describe('a node that rejoins a shard under writes', function () {
  this.timeout(180_000);

  it('R47: catches up with a single snapshot even if more log is written meanwhile than is normally retained, and cluster status shows the catch-up', () =>
    withCluster({ flags }, async ({ cluster, client }) => {
      const { leader, follower: away } = await findRoles(cluster);
      const warnings = async (): Promise<string> =>
        String((await cluster.status(leader))?.warnings);
      const isIndexed = async (): Promise<boolean> =>
        (await sumMetric(cluster, 'quorate_key_index_builds')) === 0;
      await cluster.waitFor('the key indexes', 60_000, isIndexed);
      await cluster.terminate(away);
      await new Ballast(client, 'missed-', 32).fill();
      cluster.startNode(away);
      await cluster.waitFor('a snapshot is under way', 60_000, async () =>
        /receives a snapshot \([1-9]/.test(await warnings()),
      );
      // While the node is paused, the leader writes four times as much log as it normally retains.
      const pid = cluster.pid(away) ?? Number.NaN;
      process.kill(pid, 'SIGSTOP');
      const quorate = new QuorateCommand([cluster.node(leader).clientAddress]);
      try {
        await Promise.all([
          new Ballast(client, 'meanwhile-', 4).fill(),
          quorate.expect(
            'cluster status',
            3,
            new RegExp(`shard ${shard} keeps its log for node ${away}`),
          ),
        ]);
      } finally {
        process.kill(pid, 'SIGCONT');
      }
      await cluster.waitFor('it has caught up', 60_000, async () => (await warnings()) === '');
      await quorate.expect('cluster check', 0, /ok: 1 shard, 3 replicas, 1,152 keys/);
      await cluster.waitFor('a new key index (D376)', 60_000, isIndexed);
      const log = readFileSync(cluster.node(away).logFile, 'utf8');
      expect(log.match(/snapshot installed/g)).to.have.length(1);
      expect(log).to.match(/snapshot installed[^]*key index built/);
    }));
});
