/** BullMQ finds the workers of a queue by the names of their connections, in CLIENT LIST. */
const { Queue, Worker } = require('../load.cjs')('bullmq');
const { allowFailover, logError, run, show, until, url } = require('./transcript.cjs');

const connection = { url };
const queue = new Queue('staff', { connection }).on('error', logError);
const workers = ['a', 'b', 'c', 'd', 'e', 'f'].map((name) =>
  new Worker('staff', async () => {}, { connection, name }).on('error', logError),
);

/** A worker connects, reconnects and disconnects in the background, so the list takes a moment. */
async function showWorkers() {
  let found = [];
  await until(async () => (found = await queue.getWorkers()).length === workers.length);
  show('workers', found.map(({ rawname }) => rawname).sort());
  show('distinct connection ids', new Set(found.map(({ id }) => id)).size);
}

async function closeWorker() {
  await workers.pop().close();
}

run(showWorkers, allowFailover, showWorkers, closeWorker, showWorkers);
