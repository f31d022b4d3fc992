/** The producer and the workers of BullMQ. queue-run.ts describes the protocol. */
const { appendFileSync } = require('node:fs');
const { createInterface } = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');
const { Queue, Worker } = require('../load.cjs')('bullmq');

const connection = { url: process.env.REDIS_URL };
const logError = (error) => console.error(error.message);

async function perform(job) {
  await sleep(10);
  appendFileSync(process.env.DONE_FILE, `${job.data.number}\n`);
}

if (process.argv[2] === 'work') {
  for (let n = 0; n < Number(process.env.WORKERS); n++)
    new Worker('jobs', perform, { connection }).on('error', logError);
} else {
  const queue = new Queue('jobs', { connection }).on('error', logError);
  createInterface({ input: process.stdin }).on('line', (number) => {
    queue.add('job', { number }).then(
      () => console.log(`acknowledged ${number}`),
      (error) => console.log(`failed ${number} ${error.message}`),
    );
  });
}
