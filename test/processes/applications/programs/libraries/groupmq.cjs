/** GroupMQ loads each script once for a client, and never again, not even after NOSCRIPT. */
const load = require('../load.cjs');
const { allowFailover, logError, run, show, until, url } = require('./transcript.cjs');

const { Queue, Worker } = load('groupmq');
const groups = ['ann', 'bob', 'eve'];
const jobsPerGroup = 4;
const hourMs = 3_600_000;

function openQueue() {
  const redis = new (load('ioredis'))(url, { maxRetriesPerRequest: null }).on('error', logError);
  return new Queue({
    redis,
    namespace: 'orders',
    jobTimeoutMs: hourMs,
    keepCompleted: 100,
    keepFailed: 100,
  });
}

/** The clients outlive the failover, together with the hashes of the scripts that they have loaded. */
const [producer, ...consumers] = [openQueue(), openQueue(), openQueue()];

async function runJobs() {
  const completedBefore = await producer.getCompletedCount();
  for (let n = 0; n < jobsPerGroup; n++)
    for (const groupId of groups) await producer.add({ groupId, data: n });
  const late = await producer.add({ groupId: 'late', data: 0, delay: hourMs });
  const removed = await producer.add({ groupId: 'removed', data: 0 });
  show('removed', await producer.remove(removed.id));
  show('waiting', [await producer.getWaitingCount(), await producer.getDelayedCount()]);

  const performed = Object.fromEntries([...groups, 'late'].map((group) => [group, []]));
  const handler = async ({ groupId, data }) => void performed[groupId].push(data);
  const workers = consumers.map((queue) =>
    new Worker({ queue, handler, blockingTimeoutSec: 1 }).on('error', logError),
  );
  show('promoted', await producer.promote(late.id));
  const total = completedBefore + groups.length * jobsPerGroup + 1;
  await until(async () => (await producer.getCompletedCount()) === total);
  await Promise.all(workers.map((worker) => worker.close()));
  show('order in each group', performed);
  show('counts', await producer.getJobCounts());
}

run(runJobs, allowFailover, runJobs);
