/**
 * Runs job queues while leaders are killed and their slots migrate. The programs change only their
 * connection settings. `FULL_SIZES=1` runs 10,000 jobs through each, in databases 0 and 1.
 */
import { mkdtempSync } from 'node:fs';
import { join } from 'node:path';
import { expect } from 'chai';
import { getDatabaseSlot } from '../../../src/slots/databases.js';
import { slotCount, slotOf } from '../../../src/slots/slot.js';
import { bytes, startCluster, type Fixture, type RunningCluster } from '../support/fixture.js';
import { ended, migrate, ownerOf } from '../support/migrating.js';
import type { JobLedger } from './job-ledger.js';
import { QueueRun } from './queue-run.js';
import { areProgramsInstalled } from './running-program.js';

const isFull = process.env['FULL_SIZES'] === '1';
const jobCount = isFull ? 10_000 : 300;
const shardCount = 2;
/** A block of this many slots holds the queue's list and, in database 0, some of its jobs. */
const blockSize = 256;
/** The node that the programs connect to. */
const entryNode = 1;
const clusterTimeoutMs = 60_000;

interface Queue {
  readonly name: string;
  readonly file: string;
  /** The list of waiting jobs. The faults move its slot, and kill the leader of its shard. */
  readonly key: string;
  /** The databases in which the queue is tested. Default: only 0. */
  readonly databases?: readonly number[];
  /** True if the queue runs a job again whose delivery was lost. */
  readonly retriesLostJobs?: boolean;
}

/** Disturbs a queue whose waiting jobs are in `slot`. */
type Fault = (fixture: Fixture, slot: number) => Promise<void>;

/** Makes one of `nodes` lead the slot's shard, kills it, and restarts it after the election. */
async function killLeader(
  { cluster, client }: Fixture,
  slot: number,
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
  await cluster.kill(leader);
  await cluster.waitFor(
    'a new leader',
    clusterTimeoutMs,
    async () => (await cluster.leader(groupId)) !== undefined,
  );
  cluster.startNode(leader);
  await cluster.waitUntilReady(clusterTimeoutMs);
}

const killOtherNode: Fault = (fixture, slot) => killLeader(fixture, slot, [2, 3]);
const killEntryNode: Fault = (fixture, slot) => killLeader(fixture, slot, [entryNode]);

/**
 * Returns a fault that moves the block of `size` slots around the queue's slot, each to the next
 * shard. It causes `meanwhile` once the migrations have started.
 */
const moveSlots =
  (size: number, meanwhile?: Fault): Fault =>
  async (fixture, slot) => {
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
    const started = await Promise.all(
      moves.map(async (move) => ({ ...move, id: await migrate(client, move) })),
    );
    await meanwhile?.(fixture, slot);
    for (const { id, last, target } of started) {
      const migration = await ended(fixture, id);
      expect(await ownerOf(client, last), JSON.stringify(migration)).to.equal(target);
    }
  };

/** Causes the faults in turn. The queue is busy throughout, and must progress after each. */
async function runWithFaults(
  fixture: Fixture,
  { name, file, key }: Queue,
  database: number,
  faults: readonly Fault[],
): Promise<JobLedger> {
  const jobsPerFault = Math.ceil(jobCount / (faults.length + 1));
  const slot = database === 0 ? slotOf(bytes(key)) : getDatabaseSlot(database);
  const url = `redis://${fixture.cluster.node(entryNode).redisPlainAddress}/${database}`;
  const run = new QueueRun(file, url, join(mkdtempSync(join(fixture.directory, name)), 'done'));
  try {
    await run.performJobs(jobsPerFault);
    for (const [n, fault] of faults.entries()) {
      await fault(fixture, slot);
      await run.performJobs((n + 2) * jobsPerFault);
    }
    const ledger = await run.drain();
    const { acknowledged, duplicates, missing } = ledger;
    console.log(`${name}: ${acknowledged} jobs, ${faults.length} faults, ${duplicates} duplicates`);
    expect(missing, `lost jobs\n${run.describe()}`).to.deep.equal([]);
    expect(acknowledged).to.be.at.least(jobCount);
    return ledger;
  } finally {
    run.stop();
  }
}

/** Defines the tests of job queues, which share one cluster. Database 0 is spread over all shards, and any other is one slot. */
export function describeJobQueues(title: string, queues: readonly Queue[]): void {
  describe(title, function () {
    this.timeout(isFull ? 1_800_000 : 400_000);
    let fixture: RunningCluster;
    let stopCluster: (() => Promise<void>) | undefined;

    before(async function () {
      if (!areProgramsInstalled()) this.skip();
      fixture = await startCluster({ shards: shardCount, redis: true });
      stopCluster = () => fixture.stop();
    });

    after(() => stopCluster?.());

    const round = [killOtherNode, moveSlots(blockSize), moveSlots(blockSize, killOtherNode)];
    const faults = isFull ? [...round, moveSlots(slotCount), ...round] : round;

    for (const queue of queues)
      for (const database of isFull ? [0, 1] : (queue.databases ?? [0]))
        it(`${queue.name} runs each job once in database ${database}, while leaders are killed and slots migrate`, async () => {
          const { failures, duplicates } = await runWithFaults(fixture, queue, database, faults);
          expect({ failures, duplicates }).to.deep.equal({ failures: [], duplicates: 0 });
        });

    // Most queues remove a job before they run it. So, as on Redis, they lose a job whose reply is
    // lost with the connection. BullMQ retries it after a minute, which is too slow for every run.
    for (const queue of queues.filter(({ retriesLostJobs }) => isFull && retriesLostJobs))
      it(`${queue.name} loses no job when the node that it is connected to is killed`, async () => {
        await runWithFaults(fixture, queue, 2, [
          killEntryNode,
          moveSlots(blockSize),
          killEntryNode,
        ]);
      });
  });
}
