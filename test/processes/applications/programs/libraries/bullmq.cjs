const { once } = require('node:events');
const { FlowProducer, Queue, QueueEvents, Worker } = require('../load.cjs')('bullmq');
const { fail, run, settle, show, until, url } = require('./transcript.cjs');

const connection = { url };
const hourMs = 3_600_000;
const bulkLength = Number(process.env.BULK_JOBS);
const openQueue = (name) => new Queue(name, { connection }).on('error', fail);
const startWorker = (name, perform, options) =>
  new Worker(name, perform, { connection, ...options }).on('error', fail);
const untilCount = (queue, state, count) =>
  until(async () => (await queue.getJobCountByTypes(state)) === count);
const listNames = (jobs) => jobs.map(({ name }) => name);

function addJobs(queue, length) {
  return queue.addBulk(Array.from({ length }, (_, n) => ({ name: 'bulk', data: { n } })));
}

async function orderAndCleanUp() {
  const queue = openQueue('order');
  await queue.pause();
  await queue.addBulk([
    { name: 'low', opts: { priority: 9 } },
    { name: 'high', opts: { priority: 1 } },
    { name: 'first' },
    { name: 'newest', opts: { lifo: true } },
  ]);
  const late = await queue.add('late', {}, { delay: hourMs });
  await (await queue.add('raised', {}, { priority: 20 })).changePriority({ priority: 5 });
  await (await queue.add('removed', {})).remove();
  for (const n of [1, 2]) await queue.add(`unique ${n}`, {}, { deduplication: { id: 'one' } });
  const order = [];
  const worker = startWorker('order', async ({ name }) => void order.push(name));
  await worker.waitUntilReady();
  show('paused', [await queue.isPaused(), await queue.getJobCounts()]);
  await until(async () => (await queue.getWorkersCount()) === 1);
  await queue.resume();
  await untilCount(queue, 'completed', 6);
  await late.promote();
  await untilCount(queue, 'completed', 7);
  await queue.add('delayed', {}, { delay: 200 });
  await untilCount(queue, 'completed', 8);
  show('order', order);
  await worker.close();
  show('cleaned', (await queue.clean(0, 3, 'completed')).length);
  await addJobs(queue, bulkLength);
  show(
    'page',
    (await queue.getWaiting(bulkLength / 2, bulkLength / 2 + 2)).map(({ data }) => data),
  );
  await queue.drain();
  show('drained', await queue.getJobCounts());
  await addJobs(queue, 150);
  show('cleaned all', (await queue.clean(0, 0, 'wait')).length);
  await addJobs(queue, 150);
  await queue.obliterate();
  show('keys left', await (await queue.client).keys('bull:order:*'));
}

async function resultsAndRetries() {
  const queue = openQueue('results');
  const events = new QueueEvents('results', { connection, lastEventId: '0' }).on('error', fail);
  const seen = [];
  for (const name of ['added', 'active', 'progress', 'completed', 'failed', 'retries-exhausted'])
    events.on(name, ({ jobId }) => seen.push(`${name} ${jobId}`));
  const perform = async (job) => {
    await job.log(`attempt ${job.attemptsMade}`);
    if (job.attemptsMade < job.data.failures) throw new Error('not yet');
    await job.updateProgress({ percent: 50 });
    return { text: 'grüße', time: 1766671234567, share: 0.1 };
  };
  const worker = startWorker('results', perform, { metrics: { maxDataPoints: 10 } });
  const backoff = { type: 'exponential', delay: 20 };
  for (const failures of [0, 2, 3]) {
    const { id } = await queue.add('job', { failures }, { attempts: 3, backoff });
    show('result', await settle((await queue.getJob(id)).waitUntilFinished(events)));
    const job = await queue.getJob(id);
    show('job', [await job.getState(), job.attemptsMade, job.progress, job.opts]);
    show('logs', await queue.getJobLogs(id));
  }
  await queue.retryJobs();
  await until(() => seen.includes('completed 3'));
  show('events', seen);
  show('metrics', (await queue.getMetrics('completed')).meta.count);
  await queue.add('last', { failures: 0 }, { removeOnComplete: 1 });
  await until(() => seen.includes('completed 4'));
  show('kept', listNames(await queue.getCompleted()));
  await Promise.all([worker.close(), events.close()]);
}

async function flows() {
  const children = [1, 2, 3].map((n) => ({ name: 'part', queueName: 'parts', data: { n } }));
  const producer = new FlowProducer({ connection }).on('error', fail);
  const { job } = await producer.add({ name: 'sum', queueName: 'sums', children });
  show('parent', [await job.getState(), await job.getDependenciesCount()]);
  const parts = startWorker('parts', async ({ data }) => data.n * 10);
  const sums = startWorker('sums', async (sum) => Object.values(await sum.getChildrenValues()));
  const [, values] = await once(sums, 'completed');
  show('children', values.sort());
  await Promise.all([parts.close(), sums.close()]);
}

async function schedules() {
  const queue = openQueue('schedules');
  await queue.upsertJobScheduler('yearly', { pattern: '0 0 1 1 *' });
  await queue.upsertJobScheduler('often', { every: 100, limit: 3 }, { name: 'tick' });
  const worker = startWorker('schedules', async () => {}, { limiter: { max: 1, duration: 150 } });
  await untilCount(queue, 'completed', 3);
  show('repeated', listNames(await queue.getCompleted()));
  show('pattern', (await queue.getJobScheduler('yearly')).pattern);
  show('removed', [await queue.removeJobScheduler('yearly'), await queue.getDelayedCount()]);
  await worker.close();
}

async function stalledJobs() {
  const queue = openQueue('stalled');
  await queue.add('abandoned', {});
  const crashed = startWorker('stalled', null, { lockDuration: 100, stalledInterval: 100 });
  show('fetched', (await crashed.getNextJob('token')).name);
  const worker = startWorker('stalled', async () => 'recovered', { stalledInterval: 100 });
  const [job, result] = await once(worker, 'completed');
  show('stalled', [result, job.stalledCounter]);
}

async function largeJob() {
  const text = 'x'.repeat(2_000_000);
  await openQueue('large').add('page', { text });
  const [, result] = await once(
    startWorker('large', async ({ data }) => data.text),
    'completed',
  );
  show('large', result === text);
}

run(orderAndCleanUp, resultsAndRetries, flows, schedules, stalledJobs, largeJob);
