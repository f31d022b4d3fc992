const { once } = require('node:events');
const Queue = require('../load.cjs')('bee-queue');
const { fail, run, show, until, url } = require('./transcript.cjs');

const openQueue = (name, options) =>
  new Queue(name, { redis: { url }, ...options }).on('error', fail);

async function resultsAndRetries() {
  const queue = await openQueue('results', { activateDelayedJobs: true }).ready();
  const seen = [];
  for (const name of ['succeeded', 'retrying', 'failed', 'progress'])
    queue.on(`job ${name}`, (id, value) => seen.push(`${name} ${id} ${value}`));
  await queue.saveAll([1, 2].map((n) => queue.createJob({ n })));
  await queue.createJob({ n: 0 }).retries(1).save();
  await (await queue.createJob({ n: 4 }).save()).remove();
  show('waiting', await queue.checkHealth());
  queue.process(async (job) => {
    if (job.data.n === 0) throw new Error('zero');
    await job.reportProgress(50);
    return job.data.n * 2;
  });
  await until(() => seen.length === 6);
  await queue
    .createJob({ n: 5 })
    .delayUntil(Date.now() + 200)
    .save();
  await until(() => seen.length === 8);
  show('events', seen.sort());
  show('finished', await queue.checkHealth());
  show(
    'failed',
    (await queue.getJobs('failed', { size: 10 })).map(({ id }) => id),
  );
  await queue.destroy();
  show('destroyed', await queue.checkHealth());
}

async function stalledJobs() {
  const crashed = openQueue('stalled', { stallInterval: 100 });
  await crashed.createJob({}).save();
  await new Promise((resolve) => crashed.process(() => new Promise(resolve)));
  await crashed.close(1).catch((error) => show('closed', error.message));
  const queue = openQueue('stalled', { stallInterval: 100 });
  queue.process(async () => 'recovered');
  const succeeded = once(queue, 'succeeded');
  await queue.checkStalledJobs(100);
  show('stalled', (await succeeded)[1]);
}

run(resultsAndRetries, stalledJobs);
