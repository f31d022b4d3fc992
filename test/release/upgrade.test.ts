import { pathToFileURL } from 'node:url';
import { expect } from 'chai';
import { buildCommit, type CommitBuild } from '../../scripts/build-commit.js';
import { ownProgram, type LocalCluster } from '../../src/cli/local/local-cluster.js';
import * as client from '../../src/client/index.js';
import { withCluster } from '../processes/fixture.js';
import { QuorateCommand } from '../processes/quorate-command.js';
import { RedisClient } from '../support/redis-client.js';
import { Counting } from './counting.js';

const release = '1475a8e';

describe('an upgrade node by node', function () {
  this.timeout(180_000);
  let released: CommitBuild;
  let releasedClient: typeof client;

  before(async function () {
    // Building it takes a minute, the first time.
    this.timeout(900_000);
    const found = buildCommit(release);
    if (typeof found === 'string') {
      console.log(`      skipped: ${found}`);
      this.skip();
    }
    released = found;
    releasedClient = (await import(pathToFileURL(found.client).href)) as typeof client;
  });

  /** Runs over a cluster of the released program while its client and today's count. */
  const whileCounting = (
    run: (cluster: LocalCluster, counting: Counting) => Promise<void>,
  ): Promise<void> =>
    withCluster({ shards: 4, program: released.server, redis: true }, async ({ cluster }) => {
      const options = { endpoints: cluster.endpoints, timeoutMs: 20_000 };
      const clients = {
        today: new client.QuorateClient(options),
        released: new releasedClient.QuorateClient(options),
      };
      const counting = new Counting(clients);
      try {
        await counting.goesOn(cluster);
        await run(cluster, counting);
        await new QuorateCommand(cluster.endpoints).expect('cluster check', 0, /ok/);
      } finally {
        await counting.stop();
        for (const client of Object.values(clients)) client.close();
      }
      expect(counting.failures).to.deep.equal([]);
    });

  const restartAll = async (
    cluster: LocalCluster,
    counting: Counting,
    program: string,
    stop: 'terminate' | 'kill' = 'terminate',
  ): Promise<void> => {
    cluster.program = program;
    for (const { node } of cluster.nodes) {
      await cluster[stop](node);
      cluster.startNode(node);
      await cluster.waitUntilReady(30_000);
      await counting.goesOn(cluster);
    }
  };

  it('from 0.1.0 fails no call of old or new clients, and loses or doubles no write', () =>
    whileCounting(async (cluster, counting) => {
      await restartAll(cluster, counting, ownProgram);
      await new QuorateCommand(cluster.endpoints).expect('cluster upgrade', 0, /ok/);
      await counting.goesOn(cluster);
      for (const { redisAddress } of cluster.nodes) {
        const redis = new RedisClient(Number(redisAddress?.split(':').at(-1)));
        expect(await redis.ask('PING')).to.equal('PONG');
        redis.close();
      }
    }));

  it('can be reverted node by node without a loss', () =>
    whileCounting(async (cluster, counting) => {
      await restartAll(cluster, counting, ownProgram);
      await restartAll(cluster, counting, released.server);
    }));

  it('can be reverted after kill -9, which leaves zeros behind the Raft log', () =>
    whileCounting(async (cluster, counting) => {
      await restartAll(cluster, counting, ownProgram);
      await restartAll(cluster, counting, released.server, 'kill');
    }));
});
