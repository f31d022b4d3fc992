import { expect } from 'chai';
import { defaultServerEntryPoint } from '../../src/testing/local-cluster.js';
import { withCluster, type Fixture } from '../processes/support/fixture.js';
import { ForwardedCounters } from './forwarded-counters.js';
import { loadPreviousRelease, previousVersion } from './released-versions.js';
import { QuorateCommand } from '../processes/support/quorate-command.js';

/**
 * The test needs a kill that loses the reply to an applied write, and stops at the first. About half
 * of all kills do that.
 */
const killsMax = 60;

/**
 * Makes a node the shard's leader, kills it while the other nodes forward increments to it, and
 * restarts it. Returns true if the kill lost the reply to an increment that was applied.
 */
async function killLeader(
  { cluster, client }: Fixture,
  leader: number,
  prefix: string,
): Promise<boolean> {
  await new QuorateCommand(cluster.endpoints).expect(
    `shard transfer-leader 1 --to ${leader}`,
    0,
    /./,
  );
  const entryNodes = cluster.ids.filter((node) => node !== leader);
  const counters = new ForwardedCounters(cluster, { client, entryNodes, prefix });
  await counters.stopAfter(async (load) => {
    // Only an increment that is in flight at the kill can lose its reply.
    await load.withoutPauses(async () => {
      await load.waitForSteps(2);
      await cluster.kill(leader);
    });
    await load.waitForSteps(2);
  });
  cluster.startNode(leader);
  await cluster.waitUntilReady(30_000);
  return counters.hasLostReply;
}

describe(`forwarding in a cluster with nodes of ${previousVersion}`, function () {
  this.timeout(600_000);
  let releasedServer: string;

  before(async function () {
    releasedServer = (await loadPreviousRelease(this)).server;
  });

  it('D04, D79: applies no write twice, and none that it reports as not applied, when an old or a new leader is killed', () =>
    withCluster({ program: releasedServer, redis: true }, async (fixture) => {
      const { cluster } = fixture;
      cluster.program = defaultServerEntryPoint;
      for (const node of [1, 2]) {
        await cluster.terminate(node);
        cluster.startNode(node);
        await cluster.waitUntilReady(30_000);
      }
      for (const [leader, program] of [
        [3, releasedServer],
        [1, defaultServerEntryPoint],
      ] as const) {
        cluster.program = program;
        let hasLostReply = false;
        for (let kill = 0; kill < killsMax && !hasLostReply; kill++)
          hasLostReply = await killLeader(fixture, leader, `${leader}-${kill}`);
        expect(hasLostReply, `a kill of node ${leader} lost a reply`).to.equal(true);
      }
    }));
});
