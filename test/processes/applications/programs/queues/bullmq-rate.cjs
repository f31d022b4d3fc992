/**
 * The load of `npm run bench -- --only queue`: bullmq-rate.cjs WORKERS SECONDS. Each completed job
 * adds a new one, so the backlog stays constant. Prints the jobs completed and the
 * seconds taken, as JSON. Further arguments are the URLs of other nodes, which share the workers.
 */
const { Queue, Worker } = require('../load.cjs')('bullmq');

const [workerCount, seconds] = process.argv.slice(2, 4).map(Number);
const connection = { url: process.env.REDIS_URL };
const urls = [connection.url, ...process.argv.slice(4)];
const backlogMax = 4 * workerCount;

function fail(error) {
  console.error(error);
  process.exit(1);
}

async function main() {
  const name = `rate-${process.pid}`;
  const queue = new Queue(name, { connection }).on('error', fail);
  const workers = Array.from({ length: workerCount }, (_, n) =>
    new Worker(name, async (job) => job.data.n, { connection: { url: urls[n % urls.length] } }).on(
      'error',
      fail,
    ),
  );
  await Promise.all([queue, ...workers].map((each) => each.waitUntilReady()));
  const startedMs = performance.now();
  let [added, completed] = [0, 0];
  const add = () => queue.add('job', { n: added++ }, { removeOnComplete: true }).catch(fail);
  await new Promise((resolve) => {
    for (const worker of workers)
      worker.on('completed', () => {
        completed++;
        if (performance.now() - startedMs < seconds * 1000) void add();
        else if (completed === added) resolve();
      });
    while (added < backlogMax) void add();
  });
  console.log(JSON.stringify({ jobs: completed, seconds: (performance.now() - startedMs) / 1000 }));
  process.exit(0);
}

main().catch(fail);
