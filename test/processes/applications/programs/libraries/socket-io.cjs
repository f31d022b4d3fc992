/** Three Socket.IO servers with two clients each: socket-io.cjs classic|sharded|streams. */
const { once } = require('node:events');
const { createServer } = require('node:http');
const { setTimeout: sleep } = require('node:timers/promises');
const load = require('../load.cjs');
const { allowFailover, logError, run, show, until, url } = require('./transcript.cjs');

/**
 * The default of 5 s is too short for a busy test machine. Only serverSideEmitWithAck() of the sharded
 * adapter and the streams adapter keeps it, because it cannot be configured there.
 */
const timeoutMs = 60_000;
const probeIntervalMs = 100;
const serverNames = ['a', 'b', 'c'];
const rooms = ['red', 'blue'];

/** ioredis fails if it is told to subscribe during its handshake. */
async function connect() {
  const redis = new (load('ioredis'))(url).on('error', logError);
  await once(redis, 'ready');
  return redis;
}

const adapters = {
  classic: async () =>
    load('@socket.io/redis-adapter').createAdapter(await connect(), await connect(), {
      requestsTimeout: timeoutMs,
    }),
  sharded: async () =>
    load('@socket.io/redis-adapter').createShardedAdapter(await connect(), await connect()),
  streams: async () => load('@socket.io/redis-streams-adapter').createAdapter(await connect()),
};

const servers = [];
const clients = [];
/** The probes that have arrived, each as its phase, sender and receiver. */
const probes = new Set();

async function startServer(name) {
  const http = createServer().listen(0, '127.0.0.1');
  await once(http, 'listening');
  const io = new (load('socket.io').Server)(http, { adapter: await adapters[process.argv[2]]() });
  io.on('connection', (socket) => {
    socket.data = socket.handshake.auth;
    socket.join(socket.data.room);
  });
  io.on('probe', (probe) => probes.add(`${probe} ${name}`));
  io.on('question', (answer) => answer(name));
  servers.push({ name, io });
  for (const room of rooms) await startClient(`${name}-${room}`, room, http.address().port);
}

async function startClient(name, room, port) {
  const socket = load('socket.io-client').io(`http://127.0.0.1:${port}`, {
    auth: { name, room },
    transports: ['websocket'],
    forceNew: true,
    timeout: timeoutMs,
  });
  const client = { name, received: [] };
  socket.on('probe', (probe) => probes.add(`${probe} ${name}`));
  socket.on('news', (sender, value) => client.received.push({ sender, value }));
  socket.on('question', (answer) => answer(name));
  await once(socket, 'connect');
  clients.push(client);
}

/**
 * The adapters do not tell when they have subscribed. So every server sends probes until they reach
 * all other servers and all clients. A killed node's subscribers may be counted a moment longer.
 */
async function waitForSubscriptions(phase) {
  const expected = servers.length * (servers.length - 1 + clients.length);
  while ([...probes].filter((probe) => probe.startsWith(phase)).length < expected) {
    for (const { name, io } of servers) {
      io.serverSideEmit('probe', `${phase} ${name}`);
      for (const room of rooms) io.to(room).emit('probe', `${phase} ${name}`);
    }
    await sleep(probeIntervalMs);
  }
  for (const { io } of servers)
    await until(async () => (await io.of('/').adapter.serverCount()) === servers.length);
}

async function listClients(operator) {
  const sockets = await operator.timeout(timeoutMs).fetchSockets();
  return sockets.map(({ data }) => data.name).sort();
}

async function askEveryone() {
  for (const { name, io } of servers) {
    show(`clients that ${name} finds`, await listClients(io));
    show(`red clients that ${name} finds`, await listClients(io.in('red')));
    const answers = await io.timeout(timeoutMs).emitWithAck('question');
    show(`clients that answer ${name}`, answers.sort());
    show(`servers that answer ${name}`, (await io.serverSideEmitWithAck('question')).sort());
  }
}

async function broadcast() {
  for (const { name, io } of servers)
    for (const room of rooms)
      for (const value of [1, room, Buffer.of(0, 255)]) io.to(room).emit('news', name, value);
  await until(() => clients.every(({ received }) => received.length >= 3 * servers.length));
  for (const { name, received } of clients) {
    // Only the messages of one sender have an order, which the stable sort keeps.
    const news = received.splice(0).sort((one, other) => one.sender.localeCompare(other.sender));
    show(`news for ${name}`, news);
  }
}

async function joinFromAfar(room) {
  const [first, , last] = servers;
  first.io.in('blue').socketsJoin(room);
  await until(() => servers.every(({ io }) => io.of('/').adapter.rooms.has(room)));
  show('joined', await listClients(last.io.in(room)));
}

async function useServers(phase) {
  await waitForSubscriptions(phase);
  await askEveryone();
  await broadcast();
  await joinFromAfar(phase);
}

run(
  async () => {
    for (const name of serverNames) await startServer(name);
  },
  () => useServers('before'),
  allowFailover,
  () => useServers('after'),
);
