/**
 * Keeps a fixed set of BullMQ jobs moving between their states: bullmq-cycle.cjs JOBS. Every job fails, and
 * is retried after a short delay. The program prints "running" once the workers are busy, and never ends.
 */
const { Queue, Worker } = require('../load.cjs')('bullmq');

const connection = { url: process.env.REDIS_URL };
const opts = { attempts: 1_000_000, backoff: { type: 'fixed', delay: 20 }, stackTraceLimit: 0 };
const jobs = Array.from({ length: Number(process.argv[2]) }, (_, n) => ({
  name: 'job',
  data: { n },
  opts,
}));

async function main() {
  await new Queue('cycle', { connection }).addBulk(jobs);
  const fail = () => Promise.reject(new Error('again'));
  new Worker('cycle', fail, { connection, concurrency: 2 }).once('failed', () =>
    console.log('running'),
  );
}

void main();
