/**
 * Runs programs through a load balancer, and kills a node halfway. Their output must be the same as on
 * one Redis server that never fails.
 */
import { expect } from 'chai';
import { getDatabaseSlot } from '../../../src/slots/databases.js';
import { itAtFullSize } from '../../support/cases.js';
import { isInstalled as isRedisInstalled } from '../../resp/support/real-redis.js';
import { leaderOf, shareCluster, type Fixture } from '../support/fixture.js';
import { withLoadBalancer } from '../support/load-balancer.js';
import { ownerOf } from '../support/migrating.js';
import {
  failoverPrograms,
  flushDatabase,
  prepareLibraryProgram,
  programTimeoutMs,
  runOnRedis,
} from './library-comparison.js';
import { killNode, killRelayingNode } from './node-kill.js';
import { RunningProgram } from './running-program.js';

/** This database is one slot, so one node leads all of it. */
const database = 1;
/** A program prints this line in `allowFailover()`, and then waits for a line of input. */
const readyLine = 'ready for the failover';

/** At the small size, the classic adapter stands for Socket.IO, and GroupMQ for the job queues. */
const isVariant = (command: string): boolean =>
  /socket-io\S* (sharded|streams)|redis-smq|bullmq-workers/.test(command);

const usesPubSub = (command: string): boolean => /socket-io\S* (classic|sharded)/.test(command);

/** The killed node leads the database, and has the program's first connection, which loads its scripts. */
async function runWithFailover(
  { cluster, client }: Fixture,
  command: string,
): Promise<readonly string[]> {
  const leader = await leaderOf(cluster, await ownerOf(client, getDatabaseSlot(database)));
  await flushDatabase(`redis://${cluster.node(leader).redisPlainAddress}/${database}`);
  const nodes = [leader, ...cluster.ids.filter((id) => id !== leader)];
  return withLoadBalancer(cluster, nodes, async (balancer) => {
    const invocation = prepareLibraryProgram(command, `redis://${balancer.address}/${database}`);
    const program = new RunningProgram({
      ...invocation,
      env: { ...invocation.env, FAILOVER: '1' },
    });
    try {
      await program.waitForLine(readyLine, programTimeoutMs);
      expect(balancer.countConnections(), 'the connections of each node').not.to.include(0);
      await (usesPubSub(command) ? killRelayingNode : killNode)(cluster, leader);
      program.writeLine('continue');
      return (await program.finish(programTimeoutMs)).filter((line) => line !== readyLine);
    } finally {
      program.kill();
    }
  });
}

describe('Redis libraries behind a load balancer, when one of three nodes is killed', function () {
  this.timeout(5 * programTimeoutMs);
  const withSharedCluster = shareCluster({
    shards: 2,
    redis: true,
    flags: { 'redis-flush': 'true' },
  });

  before(function () {
    if (!isRedisInstalled) this.skip();
  });

  for (const [name, command] of Object.entries(failoverPrograms))
    (isVariant(command) ? itAtFullSize : it)(`${name} gives the same results as on Redis`, () =>
      withSharedCluster(async (fixture) => {
        const expected = await runOnRedis(command, database);
        expect(await runWithFailover(fixture, command)).to.deep.equal(expected);
      }),
    );
});
