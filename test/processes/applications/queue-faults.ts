/**
 * Runs job queues through a load balancer, while leaders are killed and their slots migrate. The programs
 * change only their connection settings. The full size runs 10,000 jobs through each at full speed, in
 * databases 0 and 1. The small size paces the jobs, and adds a burst just before each fault.
 */
import { mkdtempSync } from 'node:fs';
import { join } from 'node:path';
import { expect } from 'chai';
import { Redis } from 'ioredis';
import { sumMetric } from '../../../scripts/bench/node-metrics.js';
import { getDatabaseSlot } from '../../../src/slots/databases.js';
import { slotCount, slotOf } from '../../../src/slots/slot.js';
import { bytes, leaderOf, shareCluster, type Fixture } from '../support/fixture.js';
import { withLoadBalancer } from '../support/load-balancer.js';
import { ended, migrate, ownerOf } from '../support/migrating.js';
import type { JobLedger } from './job-ledger.js';
import { killNode } from './node-kill.js';
import { QueueRun, workerCount } from './queue-run.js';
import { areProgramsInstalled } from './running-program.js';
import { chooseSize, isFullSize } from '../../support/cases.js';

const jobCount = chooseSize({ small: 40, full: 10_000 });
const shardCount = 2;
/** A block of this many slots holds the queue's list and, in database 0, some of its jobs. */
const blockSize = 256;
const allNodes = [1, 2, 3];
/** A test that must lose no connection kills only this node, and leaves it out of the load balancer. */
const unconnectedNode = 3;
const clusterTimeoutMs = 60_000;

export interface Queue {
  readonly name: string;
  readonly file: string;
  /** The list of waiting jobs. The faults move its slot, and kill the leader of its shard. */
  readonly key: string;
  /** True if the queue's scripts use undeclared keys, which rounds must then read locally in database 0. */
  readonly hasUndeclaredKeys?: boolean;
  /**
   * What the queue does, also on Redis, when its workers lose their connections. Most queues remove a
   * job before they run it, and so lose a job whose reply is lost with the connection.
   */
  readonly onDisconnect: 'retries lost jobs' | 'reconnects' | 'quits';
}

/** Where a queue runs, and what happens to it. */
interface Scenario {
  readonly database: number;
  /** The nodes behind the load balancer. */
  readonly nodes: readonly number[];
  readonly faults: readonly Fault[];
}

interface Outcome extends JobLedger {
  /** What the producer and the workers have logged, including the errors of their commands. */
  readonly logs: string;
}

/** Disturbs a queue whose waiting jobs are in `slot`. */
type Fault = (fixture: Fixture, slot: number, run: QueueRun) => Promise<void>;

/** Makes one of `nodes` lead the slot's shard, kills it, and restarts it after the election. */
async function killLeader(
  { cluster, client }: Fixture,
  slot: number,
  run: QueueRun,
  nodes: readonly number[],
): Promise<void> {
  const groupId = await ownerOf(client, slot);
  const [preferred = 0] = nodes;
  let leader = 0;
  await cluster.waitFor(`a leader among ${nodes.join()}`, clusterTimeoutMs, async () => {
    leader = (await cluster.leader(groupId)) ?? 0;
    if (nodes.includes(leader)) return true;
    const replica = (await cluster.status(preferred))?.groups.find((g) => g.groupId === groupId);
    // A transfer fails while its target is catching up, and is then requested again.
    await client.transferLeader({ groupId, toReplica: replica?.replicaId ?? 0 }).catch(String);
    return false;
  });
  await run.startBurst();
  await cluster.kill(leader);
  await cluster.waitFor(
    'a new leader',
    clusterTimeoutMs,
    async () => (await cluster.leader(groupId)) !== undefined,
  );
  cluster.startNode(leader);
  await cluster.waitUntilReady(clusterTimeoutMs);
}

const killUnconnectedLeader: Fault = (fixture, slot, run) =>
  killLeader(fixture, slot, run, [unconnectedNode]);
const killAnyLeader: Fault = (fixture, slot, run) => killLeader(fixture, slot, run, allNodes);

/** Kills the leader of the queue for good. Only the jobs that are enqueued afterwards must run. */
const killLeaderAndExcuseJobs: Fault = async ({ cluster, client }, slot, run) => {
  const leader = await leaderOf(cluster, await ownerOf(client, slot));
  await run.startBurst();
  await killNode(cluster, leader);
  await run.excuseEarlierJobs();
};

/**
 * Returns a fault that moves the block of `size` slots around the queue's slot, each to the next
 * shard. It causes `meanwhile` once the migrations have started.
 */
const moveSlots =
  (size: number, meanwhile?: Fault): Fault =>
  async (fixture, slot, run) => {
    const { client } = fixture;
    const start = slot - (slot % size);
    const moves = (await client.topology()).slots
      .map(({ first, last, shardId }) => ({
        first: Math.max(first, start),
        last: Math.min(last, start + size - 1),
        source: shardId,
        target: (shardId % shardCount) + 1,
      }))
      .filter(({ first, last }) => first <= last);
    await run.startBurst();
    const started = await Promise.all(
      moves.map(async (move) => ({ ...move, id: await migrate(client, move) })),
    );
    await meanwhile?.(fixture, slot, run);
    for (const { id, last, target } of started) {
      const migration = await ended(fixture, id);
      expect(await ownerOf(client, last), JSON.stringify(migration)).to.equal(target);
    }
  };

const killDuringMigration = moveSlots(blockSize, killUnconnectedLeader);
const round = [killUnconnectedLeader, moveSlots(blockSize), killDuringMigration];
/**
 * These faults break no connection of the queue. The single one of the small size has both a failover
 * and a migration, and must end with the slots at their new shard.
 */
const hiddenFaults: readonly Fault[] = chooseSize({
  small: [killDuringMigration],
  full: [...round, moveSlots(slotCount), ...round],
});

/**
 * Removes the jobs of earlier tests, whose workers were killed before they had reported them all as done.
 * Every test numbers its jobs from 0, so a retried old job would look like a duplicate, or hide a lost job.
 */
async function emptyDatabase(url: string): Promise<void> {
  const redis = new Redis(url);
  try {
    await redis.flushdb();
  } finally {
    redis.disconnect();
  }
}

/** Causes the faults in turn. The queue is busy throughout, and must progress after each. */
function runWithFaults(
  fixture: Fixture,
  { name, file, key }: Queue,
  { database, nodes, faults }: Scenario,
): Promise<Outcome> {
  const jobsPerFault = Math.ceil(jobCount / (faults.length + 1));
  const slot = database === 0 ? slotOf(bytes(key)) : getDatabaseSlot(database);
  const doneFile = join(mkdtempSync(join(fixture.directory, name)), 'done');
  return withLoadBalancer(fixture.cluster, nodes, async ({ address }) => {
    const url = `redis://${address}/${database}`;
    await emptyDatabase(url);
    const run = new QueueRun(file, url, doneFile);
    try {
      await run.performJobs(jobsPerFault);
      for (const [n, fault] of faults.entries()) {
        await fault(fixture, slot, run);
        await run.performJobs((n + 2) * jobsPerFault);
      }
      const ledger = await run.drain();
      const { acknowledged, duplicates, missing } = ledger;
      console.log(
        `${name}: ${acknowledged} jobs, ${faults.length} faults, ${duplicates} duplicates`,
      );
      expect(missing, `lost jobs\n${run.describe()}`).to.deep.equal([]);
      expect(acknowledged).to.be.at.least(jobCount);
      return { ...ledger, logs: run.describe() };
    } finally {
      run.stop();
    }
  });
}

/** Defines the tests of job queues, which share one cluster. Database 0 is spread over all shards, and any other is one slot. */
export function describeJobQueues(queues: readonly Queue[]): void {
  describe(`a job queue with ${workerCount} workers`, function () {
    this.timeout(isFullSize ? 1_800_000 : 400_000);
    const withSharedCluster = shareCluster({
      shards: shardCount,
      redis: true,
      flags: { 'redis-flush': 'true' },
    });

    before(function () {
      if (!areProgramsInstalled()) this.skip();
    });

    const expectEachJobOnce = async (
      fixture: Fixture,
      queue: Queue,
      scenario: Scenario,
    ): Promise<void> => {
      const { failures, duplicates, logs } = await runWithFaults(fixture, queue, scenario);
      expect({ failures, duplicates }, logs).to.deep.equal({ failures: [], duplicates: 0 });
    };

    for (const queue of queues.filter(({ hasUndeclaredKeys }) => hasUndeclaredKeys))
      it(`${queue.name} runs each job once in database 0 through all nodes, with reads from local replicas`, () =>
        withSharedCluster(async (fixture) => {
          await expectEachJobOnce(fixture, queue, { database: 0, nodes: allNodes, faults: [] });
          const metric = 'quorate_transaction_local_keys_total';
          expect(await sumMetric(fixture.cluster, metric), metric).to.be.above(0);
        }));

    for (const queue of queues.filter(({ onDisconnect }) => isFullSize || onDisconnect !== 'quits'))
      for (const database of chooseSize({ small: [0], full: [0, 1] }))
        it(`${queue.name} runs each job once in database ${database}, while leaders are killed and slots migrate`, () =>
          withSharedCluster((fixture) =>
            expectEachJobOnce(fixture, queue, {
              database,
              nodes: allNodes.filter((node) => node !== unconnectedNode),
              faults: hiddenFaults,
            }),
          ));

    const reconnecting = chooseSize<readonly Queue['onDisconnect'][]>({
      small: ['retries lost jobs'],
      full: ['retries lost jobs', 'reconnects'],
    });
    for (const queue of queues.filter(({ onDisconnect }) => reconnecting.includes(onDisconnect)))
      it(`${queue.name} runs all later jobs when one of the three nodes that it is connected to is killed`, () =>
        withSharedCluster(async (fixture) => {
          const faults = [killLeaderAndExcuseJobs];
          await runWithFaults(fixture, queue, { database: 2, nodes: allNodes, faults });
        }));

    for (const queue of queues.filter(({ onDisconnect }) => onDisconnect === 'quits'))
      it(`${queue.name} runs each job once when it starts after one of three nodes has been killed`, () =>
        withSharedCluster(async (fixture) => {
          await killNode(fixture.cluster, await leaderOf(fixture.cluster));
          await expectEachJobOnce(fixture, queue, { database: 2, nodes: allNodes, faults: [] });
        }));

    // BullMQ retries a lost job after a minute, which is too slow for every run.
    for (const queue of queues.filter(
      ({ onDisconnect }) => isFullSize && onDisconnect === 'retries lost jobs',
    ))
      it(`${queue.name} loses no job when the nodes that it is connected to are killed`, () =>
        withSharedCluster(async (fixture) => {
          const faults = [killAnyLeader, moveSlots(blockSize), killAnyLeader];
          await runWithFaults(fixture, queue, { database: 3, nodes: allNodes, faults });
        }));
  });
}
