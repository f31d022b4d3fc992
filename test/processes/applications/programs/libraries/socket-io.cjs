const { once } = require('node:events');
const { createServer } = require('node:http');
const load = require('../load.cjs');
const { fail, run, show, until, url } = require('./transcript.cjs');

async function startServer() {
  const [publisher, subscriber] = [0, 1].map(() => new (load('ioredis'))(url).on('error', fail));
  const http = createServer().listen(0, '127.0.0.1');
  await once(http, 'listening');
  const adapter = load('@socket.io/redis-adapter').createAdapter(publisher, subscriber);
  return { io: new (load('socket.io').Server)(http, { adapter }), port: http.address().port };
}

run(async () => {
  const [near, far] = [await startServer(), await startServer()];
  await until(async () => (await far.io.of('/').adapter.serverCount()) === 2);
  const client = load('socket.io-client').io(`http://127.0.0.1:${near.port}`);
  await once(client, 'connect');
  far.io.socketsJoin('room');
  await until(async () => (await far.io.in('room').fetchSockets()).length === 1);
  const received = [];
  client.on('news', (value) => received.push(value));
  client.on('question', (answer) => answer('yes'));
  far.io.to('other room').emit('news', 'not for this client');
  for (const value of [1, 'two', Buffer.of(0, 255)]) far.io.to('room').emit('news', value);
  show('answers', await far.io.timeout(60_000).emitWithAck('question'));
  show('received', received);
  near.io.on('ping', (answer) => answer('pong'));
  show('servers', await far.io.serverSideEmitWithAck('ping'));
});
