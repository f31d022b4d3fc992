/** Pauses and drains a backlog of BullMQ, or cleans one, and fails if a count is wrong. */
const assert = require('node:assert/strict');
const { Queue } = require('../load.cjs')('bullmq');

const count = Number(process.env.JOBS);
const queue = new Queue('backlog', { connection: { url: process.env.REDIS_URL } });

/** BullMQ runs a script for each job that it adds, so the backlog consists of copies of one job. */
async function fill(options) {
  const client = await queue.client;
  const { id } = await queue.add('mail', { to: 'someone' }, options);
  const fields = await client.hgetall(queue.toKey(id));
  const score = await client.zscore(queue.toKey('delayed'), id);
  for (let from = 2; from <= count; from += 500) {
    const ids = Array.from({ length: Math.min(500, count + 1 - from) }, (_, n) => from + n);
    const pipeline = client.pipeline();
    for (const each of ids) pipeline.hset(queue.toKey(each), fields);
    if (score === null) pipeline.lpush(queue.toKey('wait'), ids);
    else
      pipeline.zadd(
        queue.toKey('delayed'),
        ids.flatMap((each) => [score, each]),
      );
    for (const [error] of await pipeline.exec()) assert.ifError(error);
  }
  assert.equal((await queue.getJob(String(count))).name, 'mail');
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
