/** RedisSMQ loads each script once for a process, and then calls it through all its connections. */
const { promisify } = require('node:util');
const smq = require('../load.cjs')('redis-smq');
const { allowFailover, run, show, until, url } = require('./transcript.cjs');

const { hostname: host, port, pathname } = new URL(url);
smq.Configuration.getSetConfig({
  redis: {
    client: 'ioredis',
    options: { host, port: Number(port), db: Number(pathname.slice(1)) },
  },
  messages: { store: true },
});

/** Calls a method that takes a callback. */
const call = (object, method, ...args) => promisify(object[method]).apply(object, args);

const queues = new smq.Queue();
const messages = new smq.QueueMessages();
/** The producer outlives the failover. */
const producer = new smq.Producer();

const createMessage = (queue, body) => new smq.ProducibleMessage().setQueue(queue).setBody(body);
const countMessages = (queue) => call(messages, 'countMessagesByStatus', queue);

async function createQueue(name, type) {
  await call(queues, 'save', name, type, smq.EQueueDeliveryModel.POINT_TO_POINT);
  return name;
}

async function exchangeMessages(phase) {
  const fifo = await createQueue(`fifo-${phase}`, smq.EQueueType.FIFO_QUEUE);
  const ranked = await createQueue(`ranked-${phase}`, smq.EQueueType.PRIORITY_QUEUE);
  for (const body of ['first', 'failing', 'last'])
    await call(producer, 'produce', createMessage(fifo, body).setRetryThreshold(0));
  await call(producer, 'produce', createMessage(fifo, 'late').setScheduledDelay(3_600_000));
  for (const rank of ['LOW', 'HIGHEST', 'NORMAL'])
    await call(
      producer,
      'produce',
      createMessage(ranked, rank).setPriority(smq.EMessagePriority[rank]),
    );
  show('produced', [await countMessages(fifo), await countMessages(ranked)]);

  const consumer = new smq.Consumer();
  const consumed = { [fifo]: [], [ranked]: [] };
  for (const queue of [fifo, ranked])
    await call(consumer, 'consume', queue, ({ body }, done) => {
      consumed[queue].push(body);
      done(body === 'failing' ? new Error('failing') : undefined);
    });
  await call(consumer, 'run');
  await until(async () => (await countMessages(fifo)).acknowledged === 2);
  await until(async () => (await countMessages(fifo)).deadLettered === 1);
  await until(async () => (await countMessages(ranked)).acknowledged === 3);
  show('consumed', consumed);
  show('consumers', (await call(queues, 'getConsumerIds', fifo)).length);
  await call(consumer, 'shutdown');
  show('left', [await countMessages(fifo), await countMessages(ranked)]);
}

run(
  () => call(producer, 'run'),
  () => exchangeMessages('before'),
  allowFailover,
  () => exchangeMessages('after'),
);
