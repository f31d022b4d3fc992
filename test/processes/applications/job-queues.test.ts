/**
 * Runs job queues in database 1 while leaders are killed and the database's slot migrates. The
 * programs change only their connection settings. `FULL_SIZES=1` runs 10,000 jobs through each.
 */
import { join } from 'node:path';
import { expect } from 'chai';
import { getDatabaseSlot } from '../../../src/slots/databases.js';
import { withCluster, type Fixture } from '../support/fixture.js';
import { ended, migrate, ownerOf } from '../support/migrating.js';
import { balanceLedger, type JobLedger } from './job-ledger.js';
import { QueueRun } from './queue-run.js';
import { areProgramsInstalled } from './running-program.js';

const isFull = process.env['FULL_SIZES'] === '1';
const [jobCount, roundCount] = isFull ? [10_000, 3] : [1000, 1];
const database = 1;
const slot = getDatabaseSlot(database);
/** The node that the programs connect to. */
const entryNode = 1;
const clusterTimeoutMs = 60_000;

const queues: Readonly<Record<string, string>> = {
  BullMQ: 'bullmq.cjs',
  Sidekiq: 'sidekiq.rb',
  Celery: 'celery_jobs.py',
  RQ: 'rq_jobs.py',
};

type Fault = (fixture: Fixture) => Promise<void>;

/** Makes one of `nodes` lead the database's shard, kills it, and restarts it after the election. */
async function killLeader({ cluster, client }: Fixture, nodes: readonly number[]): Promise<void> {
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

const killOtherNode: Fault = (fixture) => killLeader(fixture, [2, 3]);
const killEntryNode: Fault = (fixture) => killLeader(fixture, [entryNode]);

/** Moves the database to the other shard, and causes `fault` once the migration has started. */
async function moveDatabase(fixture: Fixture, fault?: Fault): Promise<void> {
  const { client } = fixture;
  const source = await ownerOf(client, slot);
  const target = source === 1 ? 2 : 1;
  const id = await migrate(client, { source, target, first: slot, last: slot });
  await fault?.(fixture);
  const migration = await ended(fixture, id);
  expect(await ownerOf(client, slot), JSON.stringify(migration)).to.equal(target);
}

/** Causes the faults in turn. The queue is busy throughout, and must progress after each. */
async function runWithFaults(file: string, round: readonly Fault[]): Promise<JobLedger> {
  const faults = Array.from({ length: roundCount }, () => round).flat();
  const jobsPerFault = Math.ceil(jobCount / (faults.length + 1));
  let ledger = balanceLedger([], []);
  await withCluster({ shards: 2, redis: true }, async (fixture) => {
    const url = `redis://${fixture.cluster.node(entryNode).redisPlainAddress}/${database}`;
    const run = new QueueRun(file, url, join(fixture.directory, 'done'));
    try {
      await run.performJobs(jobsPerFault);
      for (const [n, fault] of faults.entries()) {
        await fault(fixture);
        await run.performJobs((n + 2) * jobsPerFault);
      }
      ledger = await run.drain();
      expect(ledger.missing, `lost jobs\n${run.describe()}`).to.deep.equal([]);
    } finally {
      run.stop();
    }
  });
  const { acknowledged, duplicates } = ledger;
  console.log(`${file}: ${acknowledged} jobs, ${faults.length} faults, ${duplicates} duplicates`);
  expect(acknowledged).to.be.at.least(jobCount);
  return ledger;
}

describe('a job queue with 50 workers', function () {
  this.timeout(isFull ? 1_800_000 : 400_000);
  before(function () {
    if (!areProgramsInstalled()) this.skip();
  });

  const round: readonly Fault[] = [
    killOtherNode,
    moveDatabase,
    killOtherNode,
    (fixture) => moveDatabase(fixture, killOtherNode),
  ];

  for (const [name, file] of Object.entries(queues))
    it(`${name} loses no job, and refuses none, while leaders are killed and its slot migrates`, async () => {
      const { failures } = await runWithFaults(file, round);
      expect(failures).to.deep.equal([]);
    });

  // The other queues remove a job before they run it. So, as on Redis, they lose a job whose reply
  // is lost with the connection. BullMQ retries it after a minute, which is too slow for every run.
  if (isFull)
    it('BullMQ loses no job when the node that it is connected to is killed', async () => {
      await runWithFaults('bullmq.cjs', [killEntryNode, moveDatabase]);
    });
});

describe('the ledger of a job queue', () => {
  it('reports lost and repeated jobs, and does not expect those that were refused', () => {
    const reports = ['acknowledged 1', 'acknowledged 2', 'failed 3 UNKNOWN', 'acknowledged 4'];
    expect(balanceLedger(reports, ['4', '1', '4'])).to.deep.equal({
      acknowledged: 3,
      failures: ['failed 3 UNKNOWN'],
      missing: ['2'],
      duplicates: 1,
    });
  });
});
