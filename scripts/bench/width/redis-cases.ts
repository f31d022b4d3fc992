/** The cases of the width that use the Redis ports. */
import { createHash, randomBytes } from 'node:crypto';
import { runByDuration } from '../compare/rounds.js';
import { openJobQueue } from '../load/job-queue.js';
import { valueBytes } from '../load/key-space.js';
import { runRedisBenchmark, type RespServer } from '../load/redis-benchmark.js';
import { buildRedisKey, loadRedisKeys } from '../load/redis-keys.js';
import { RespConnection, type RespResult, type Words } from '../load/resp-connection.js';
import {
  checkReply,
  loadKeysOnce,
  openClosedLoop,
  pickBelow,
  type ClosedLoop,
  type OpenLoad,
  type WidthCase,
} from './width-case.js';

export interface Layout {
  readonly keys: number;
  readonly shards: number;
  readonly database: number;
}

type RedisLoop = ClosedLoop<RespConnection>;

/** The number of requests in the first run of redis-benchmark, whose rate is not yet known. */
const firstCallCount = 1600;

const createText = (length: number): string =>
  randomBytes(length).toString('base64').slice(0, length);
const repeatWords = (length: number, build: (n: number) => Words): Words =>
  Array.from({ length }, (_, n) => build(n)).flat();
const [job, field] = [createText(300), createText(40)];

/** Sends a pipeline, and checks the first line of its last reply, and its last string if `bulk` is given. */
async function expectReply(
  redis: RespConnection,
  commands: readonly Words[],
  head: string | RegExp,
  bulk?: string,
): Promise<RespResult> {
  const reply = await redis.run(commands);
  const hasHead = typeof head === 'string' ? reply.head === head : head.test(reply.head);
  checkReply(hasHead && (bulk === undefined || reply.lastBulk?.toString('latin1') === bulk), reply);
  return reply;
}

/** Returns the part of a load that stores a script, and the words that call it. */
function defineScript(source: string): Pick<RedisLoop, 'keys' | 'fill'> & { call: Words } {
  const call = ['EVALSHA', createHash('sha1').update(source).digest('hex'), '1'];
  return { keys: 1, fill: (redis) => redis.run([['SCRIPT', 'LOAD', source]]), call };
}

const limiter = defineScript(`local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end
return {count, redis.call('PTTL', KEYS[1])}`);
const release = defineScript(
  `return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0`,
);

/** Defines SET and GET of values of one size. */
function defineStrings(
  bytes: number,
  clients: number,
  keys: number,
): Readonly<Record<'set' | 'get', RedisLoop>> {
  const value = createText(bytes);
  const prefix = `string:${bytes}:${clients}:`;
  const fill: RedisLoop['fill'] = (redis, n) =>
    expectReply(redis, [['SET', prefix + n, value]], '+OK');
  const get: RedisLoop['operate'] = (redis) =>
    expectReply(redis, [['GET', prefix + pickBelow(keys)]], `$${bytes}`, value);
  return {
    set: { clients, operate: (redis) => fill(redis, pickBelow(keys)) },
    get: { clients, keys, fill, operate: get },
  };
}

/** Defines a command on one of 500 collections of 50 elements. */
function defineCollections(
  [write, buildElement]: readonly [string, (n: number) => Words],
  [command = '', ...args]: Words,
  head: string,
): RedisLoop {
  const keys = 500;
  const elements = repeatWords(50, buildElement);
  return {
    clients: 50,
    keys,
    fill: (redis, n) => redis.run([[write, `${command}:${n}`, ...elements]]),
    operate: (redis, n) => {
      const words = args.map((word) => word.replace('#', String(n)));
      return expectReply(redis, [[command, `${command}:${pickBelow(keys)}`, ...words]], head);
    },
  };
}

const hashes = ['HSET', (n: number): Words => [`field${n}`, field]] as const;
const lone = defineStrings(valueBytes, 1, 100);
const many = defineStrings(valueBytes, 50, 2000);
const large = defineStrings(100_000, 8, 100);

const sidekiq: RedisLoop = {
  clients: 50,
  keys: 200,
  fill: (redis) => redis.run([['LPUSH', 'queue:default', job]]),
  operate: async (redis) => {
    const push = [
      ['SADD', 'queues', 'default'],
      ['LPUSH', 'queue:default', job],
    ];
    await expectReply(redis, [['MULTI'], ...push, ['EXEC']], '*2');
    await expectReply(redis, [['BRPOP', 'queue:critical', 'queue:default', '20']], '*2', job);
  },
};

const writeLoops: Readonly<Record<string, RedisLoop>> = {
  'HSET of random keys': {
    clients: 50,
    operate: (redis, n) =>
      expectReply(redis, [['HSET', `hash:${pickBelow(100_000)}`, 'field', `${n}`]], /^:[01]$/),
  },
  'MULTI of INCR and EXPIRE': {
    clients: 50,
    operate: (redis) => {
      const key = `counter:${pickBelow(10_000)}`;
      const commands = [['MULTI'], ['INCR', key], ['EXPIRE', key, '3600'], ['EXEC']];
      return expectReply(redis, commands, '*2');
    },
  },
  'limiter script': {
    ...limiter,
    clients: 50,
    operate: (redis) =>
      expectReply(redis, [[...limiter.call, `limit:${pickBelow(10_000)}`, '3600000']], '*2'),
  },
  'SET NX PX and its release': {
    ...release,
    clients: 50,
    operate: async (redis, n) => {
      await expectReply(redis, [['SET', `lock:${n}`, `${n}`, 'NX', 'PX', '30000']], '+OK');
      await expectReply(redis, [[...release.call, `lock:${n}`, `${n}`]], ':1');
    },
  },
  'MULTI of 1200 commands': {
    clients: 1,
    operate: (redis, n) => {
      const commands = Array.from({ length: 400 }, (_, at) => [
        ['INCR', `multi:count:${at}`],
        ['HSET', `multi:hash:${at}`, 'field', `${n}`],
        ['HGET', `multi:hash:${at}`, 'field'],
      ]);
      return expectReply(redis, [['MULTI'], ...commands.flat(), ['EXEC']], '*1200', `${n}`);
    },
  },
  'HSET in a hash of 50': defineCollections(hashes, ['HSET', 'field7', `#${field}`], ':0'),
  'lone SET': lone.set,
  'SET of 100 KB': large.set,
};

const readLoops: Readonly<Record<string, RedisLoop>> = {
  'HGETALL of 50': defineCollections(hashes, ['HGETALL'], '*100'),
  'SMEMBERS of 50': defineCollections(['SADD', (n) => [n + field]], ['SMEMBERS'], '*50'),
  'ZRANGE of 50': defineCollections(
    ['ZADD', (n) => [`${n}`, n + field]],
    ['ZRANGE', '0', '-1', 'WITHSCORES'],
    '*100',
  ),
  'lone GET': lone.get,
  'GET of 100 KB': large.get,
};

function defineLoopCase(
  name: string,
  loop: RedisLoop,
  database: number,
  findPort = (server: RespServer): number => server.port,
): WidthCase {
  const open: OpenLoad<RespServer> = (server) =>
    openClosedLoop(loop, async () => {
      const redis = new RespConnection(`127.0.0.1:${findPort(server)}`);
      if (database !== 0) await redis.run([['SELECT', String(database)]]);
      return redis;
    });
  return { name, codePath: 'Redis', onQuorate: open, onKvrocks: open };
}

/**
 * Defines a case that is too fast for a generator in JavaScript. redis-benchmark stops at an error,
 * but checks no value, so one of its keys is read after each run.
 */
function defineBenchmarkCase(name: string, test: string, depth: number, keys: number): WidthCase {
  const pair = ['key:__rand_int__', 'v'.repeat(valueBytes)];
  const args = test === 'mset' ? { args: repeatWords(10, () => pair) } : {};
  const open = async (
    server: RespServer,
    loadKeys: () => Promise<void>,
  ): ReturnType<OpenLoad<RespServer>> => {
    await loadKeysOnce(server, loadKeys);
    const redis = new RespConnection(`127.0.0.1:${server.port}`);
    const run = runByDuration<RespServer>(firstCallCount, async (_, calls) => {
      // Reading the counters of commands would take a noticeable part of a short round's CPU time.
      const uncounted = { port: server.port, readCommandCount: () => Promise.resolve(undefined) };
      const options = { ...args, name: test, calls, keyRange: keys, depth, prefersCluster: false };
      const stats = await runRedisBenchmark(uncounted, options);
      await expectReply(redis, [['GET', String(buildRedisKey(pickBelow(keys)))]], `$${valueBytes}`);
      return stats;
    });
    return { run: (seconds) => run(server, seconds), close: () => redis.close() };
  };
  return {
    name,
    codePath: `Redis ${test === 'get' ? 'GET' : 'SET'}`,
    onQuorate: (build) => open(build, () => build.loadKeys(keys)),
    onKvrocks: (server) => open(server, () => loadRedisKeys(server.port, keys)),
  };
}

export function listRedisCases({ keys, shards, database }: Layout): readonly WidthCase[] {
  const benchmarks = [
    defineBenchmarkCase('GET', 'get', 1, keys),
    defineBenchmarkCase('GET -P 16', 'get', 16, keys),
    defineBenchmarkCase('SET', 'set', 1, keys),
    defineBenchmarkCase('SET -P 16', 'set', 16, keys),
    defineBenchmarkCase('MSET of 10 keys', 'mset', 1, keys),
  ];
  const findClusterPort = ({ port, clusterPort = port }: RespServer): number => clusterPort;
  // These clients follow no redirection, so they need the leader of the only shard.
  const clusterCases = [
    defineLoopCase('cluster port: SET', many.set, 0, findClusterPort),
    defineLoopCase('cluster port: GET', many.get, 0, findClusterPort),
  ];
  const defineCases = (loops: typeof readLoops): readonly WidthCase[] =>
    Object.entries(loops).map(([name, loop]) => defineLoopCase(name, loop, database));
  const queue = defineLoopCase('Sidekiq-like queue', sidekiq, database);
  const openBullMq: OpenLoad<RespServer> = ({ port }) => openJobQueue(port, database);
  return [
    ...(database === 0 ? benchmarks : []),
    ...(database === 0 && shards === 1 ? clusterCases : []),
    ...defineCases(readLoops),
    ...defineCases(writeLoops),
    { ...queue, ...(queue.onKvrocks && { onRedis: queue.onKvrocks }) },
    // Kvrocks refuses the way in which BullMQ's scripts trim their stream of events.
    {
      name: 'BullMQ',
      codePath: 'BullMQ',
      durationFactor: 2,
      onQuorate: openBullMq,
      onRedis: openBullMq,
    },
  ];
}
