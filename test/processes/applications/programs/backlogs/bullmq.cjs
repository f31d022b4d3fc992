/** Pauses and drains a backlog of BullMQ, or cleans one, and fails if a count is wrong. */
const assert = require('node:assert/strict');
const { Queue } = require('../load.cjs')('bullmq');

const count = Number(process.env.JOBS);
const queue = new Queue('backlog', { connection: { url: process.env.REDIS_URL } });

async function fill(opts) {
  const jobs = Array.from({ length: 500 }, (_, n) => ({ name: 'mail', data: { n }, opts }));
  for (let added = 0; added < count; added += jobs.length) await queue.addBulk(jobs);
}

async function drain() {
  await fill({});
  await queue.pause();
  assert.equal(await queue.isPaused(), true);
  assert.equal(await queue.count(), count);
  await queue.resume();
  assert.equal(await queue.remove(String(count / 2)), 1);
  assert.equal(await queue.getWaitingCount(), count - 1);
  await queue.drain();
  assert.equal(await queue.count(), 0);
  assert.equal(await queue.getJob(String(count)), undefined);
}

async function clean() {
  await fill({ delay: 3_600_000 });
  assert.equal((await queue.clean(0, 0, 'delayed')).length, count);
  assert.equal(await queue.count(), 0);
}

async function main() {
  await { drain, clean }[process.argv[2]]();
  await queue.obliterate();
  await queue.close();
  console.log('end');
}

void main();
