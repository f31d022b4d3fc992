/** The producer and the workers of Bull. queue-run.ts describes the protocol. */
const Queue = require('../load.cjs')('bull');
const { logError, perform, produce } = require('./numbered-jobs.cjs');

const openQueue = () => new Queue('numbers', process.env.REDIS_URL).on('error', logError);

if (process.argv[2] === 'work') {
  for (let n = 0; n < Number(process.env.WORKERS); n++) void openQueue().process(perform);
} else {
  const queue = openQueue();
  produce((number) => queue.add({ number }));
}
