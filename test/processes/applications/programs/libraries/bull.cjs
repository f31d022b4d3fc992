const { once } = require('node:events');
const Queue = require('../load.cjs')('bull');
const { fail, run, settle, show, until, url } = require('./transcript.cjs');

const openQueue = (name, options) => new Queue(name, url, options).on('error', fail);
const untilCompleted = (queue, count) =>
  until(async () => (await queue.getCompletedCount()) === count);

async function orderAndCleanUp() {
  const queue = openQueue('order');
  await queue.add({ name: 'low' }, { priority: 9 });
  await queue.add({ name: 'high' }, { priority: 1 });
  await queue.addBulk([{ data: { name: 'newest' }, opts: { lifo: true } }]);
  const late = await queue.add({ name: 'late' }, { delay: 3_600_000 });
  await (await queue.add({ name: 'removed' })).remove();
  await queue.pause();
  show('paused', [await queue.isPaused(), await queue.getJobCounts(), await late.getState()]);
  const order = [];
  void queue.process(async ({ data }) => void order.push(data.name));
  await queue.resume();
  await untilCompleted(queue, 3);
  await late.promote();
  await untilCompleted(queue, 4);
  await queue.add({ name: 'delayed' }, { delay: 200 });
  await untilCompleted(queue, 5);
  await queue.add({ name: 'repeated' }, { repeat: { every: 200, limit: 2 } });
  await untilCompleted(queue, 7);
  show('order', order);
  await until(async () => (await queue.getWorkers()).length > 0);
  show('cleaned', (await queue.clean(0, 'completed', 3)).length);
  await queue.obliterate();
  show('keys left', await queue.client.keys('bull:order:*'));
  await queue.close();
}

async function resultsAndRetries() {
  const queue = openQueue('results');
  const seen = [];
  await new Promise((resolve) => {
    queue.on('global:completed', (id, result) => seen.push([id, result]));
    resolve(queue.registeredEvents.completed);
  });
  void queue.process(async (job) => {
    await job.log(`attempt ${job.attemptsMade}`);
    if (job.attemptsMade < job.data.failures) throw new Error('not yet');
    await job.progress(50);
    return { time: 1766671234567 };
  });
  for (const failures of [0, 2, 3]) {
    const { id } = await queue.add({ failures }, { attempts: 3, backoff: 20 });
    const job = await queue.getJob(id);
    await until(async () => (await job.isCompleted()) || job.isFailed());
    show('result', [await settle(job.finished()), await queue.getJobLogs(id)]);
  }
  await queue.retryJobs();
  await until(() => seen.length === 3);
  show('events', seen);
  await queue.close();
}

/**
 * Bull locks a job one round trip after it has taken it. Frequent checks could find the job stalled
 * again in between, so they end before the second worker starts.
 */
async function stalledJobs() {
  const crashed = openQueue('stalled', { settings: { lockDuration: 100, stalledInterval: 100 } });
  await crashed.add({});
  show('fetched', (await crashed.getNextJob()).id);
  await until(async () => {
    await crashed.moveUnlockedJobsToWait();
    return (await crashed.getWaitingCount()) === 1;
  });
  const queue = openQueue('stalled');
  void queue.process(async () => 'recovered');
  show('stalled', (await once(queue, 'completed'))[1]);
}

run(orderAndCleanUp, resultsAndRetries, stalledJobs);
