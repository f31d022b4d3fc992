/**
 * The load of `npm run bench -- --only import`: bullmq-steady.cjs JOBS_PER_SECOND. It adds and processes
 * jobs until its standard input ends, and then prints how many it has completed.
 */
const { Queue, Worker } = require('../load.cjs')('bullmq');

const connection = { url: process.env.REDIS_URL };
const queue = new Queue('steady', { connection });
const worker = new Worker('steady', async (job) => job.data.n, { connection, concurrency: 8 });
let [added, completed] = [0, 0];
worker.on('completed', () => completed++);

// Every tenth job is delayed for a day, so that a backlog grows.
const add = () =>
  queue.add('job', { n: added++ }, { removeOnComplete: 1000, delay: added % 10 ? 0 : 86_400_000 });
const timer = setInterval(() => void add(), 1000 / Number(process.argv[2]));

process.stdin.resume().on('end', () => {
  clearInterval(timer);
  void Promise.all([worker.close(), queue.close()]).then(() => console.log(completed));
});
