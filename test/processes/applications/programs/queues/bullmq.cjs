/** The producer and the workers of BullMQ. queue-run.ts describes the protocol. */
const { Queue, Worker } = require('../load.cjs')('bullmq');
const { logError, perform, produce } = require('./numbered-jobs.cjs');

const connection = { url: process.env.REDIS_URL };

if (process.argv[2] === 'work') {
  for (let n = 0; n < Number(process.env.WORKERS); n++)
    new Worker('jobs', perform, { connection }).on('error', logError);
} else {
  const queue = new Queue('jobs', { connection }).on('error', logError);
  produce((number) => queue.add('job', { number }));
}
