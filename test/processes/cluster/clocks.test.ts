import { existsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { expect } from 'chai';
import { RedisClient, type RedisValue } from '../../support/redis-client.js';
import { leaderOf, withCluster, type Fixture } from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';

const hourMs = 3_600_000;

/** Restarts all nodes with the given offsets on their wall clocks. */
async function restart(
  { cluster, directory }: Fixture,
  offsetsMs: readonly number[],
): Promise<void> {
  await Promise.all(cluster.nodes.map(({ node }) => cluster.terminate(node)));
  for (const [n, offsetMs] of offsetsMs.entries()) {
    const file = join(directory, `clock${offsetMs}.mjs`);
    if (!existsSync(file))
      writeFileSync(file, `const now = Date.now; Date.now = () => now() + ${offsetMs};`);
    cluster.startNode(n + 1, {}, { NODE_OPTIONS: `--import=${pathToFileURL(file).href}` });
  }
  await cluster.waitUntilReady(30_000);
}

/** Sends a command to a follower, and retries while the shard has no leader. */
async function askFollower({ cluster }: Fixture, command: string): Promise<RedisValue> {
  let reply: RedisValue = null;
  await cluster.waitFor(`an answer to ${command}`, 20_000, async () => {
    const follower = cluster.node((await leaderOf(cluster)) === 1 ? 2 : 1);
    const client = new RedisClient(Number(follower.redisPlainAddress?.split(':').at(-1)));
    try {
      reply = await client.ask(command);
    } finally {
      client.close();
    }
    return !String(reply).startsWith('-CLUSTERDOWN');
  });
  return reply;
}

describe('a cluster whose clocks were 8 hours ahead', function () {
  this.timeout(120_000);

  it('D71 D72: sets and reports correct expiry times through a follower, and warns about the clock error', () =>
    withCluster({ redis: true }, async (fixture) => {
      const { cluster } = fixture;
      const ask = (command: string): Promise<RedisValue> => askFollower(fixture, command);
      await restart(fixture, [8 * hourMs, 8 * hourMs, 8 * hourMs]);
      expect(await ask('SET old v EX 3600')).to.equal('OK');
      await restart(fixture, [0, 0, 8 * hourMs]);

      const at = Math.floor(Date.now() / 1000) + 600;
      const quorate = new QuorateCommand(cluster.endpoints);
      // The leader cannot tell which clock is right until it has heard from all three nodes.
      await cluster.waitFor('the right time in scripts', 20_000, async () => {
        const seconds = await ask("EVAL_RO return(redis.call('time')[1]) 1 k");
        return Math.abs(Number(seconds) - Date.now() / 1000) < 20;
      });
      expect(await ask(`SET k v EXAT ${at}`)).to.equal('OK');
      expect(await ask('EXPIRETIME k')).to.equal(at);
      const leftMs = Number(await ask('PTTL k'));
      expect(leftMs).to.be.within(500_000, 601_000);
      await cluster.waitFor(
        'a lower TTL in an idle shard',
        20_000,
        async () => Number(await ask('PTTL k')) < leftMs - 200,
      );
      expect(await ask('GET old')).to.equal('v');

      const { out } = await quorate.expect(
        'cluster status',
        0,
        /the log time of shard 1 is 28\d{3} s ahead/,
      );
      expect(out).to.match(/node 3: its clock is 28\d{3} s ahead of the other nodes/);
    }));
});
