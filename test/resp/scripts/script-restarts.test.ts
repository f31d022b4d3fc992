import { expect } from 'chai';
import { Redis } from 'ioredis';
import { UserPermissions } from '../../../src/auth/access.js';
import { bytes } from '../../shard/support/command-texts.js';
import { keyOn, World } from '../../shard/transactions/world.js';
import { ShardRedis } from '../support/shard-redis.js';
import { freezeScriptTime, WorldRedis } from '../support/world-redis.js';

let scriptCount = 0;

/** Moves a script to a worker thread. Each text is new, so that its script starts on the main thread. */
const moveToWorker = (): string => `setfenv(function() return ${++scriptCount} end, {})`;

const incrementTwice = (): string =>
  `redis.call("incr", KEYS[1]) redis.call("publish", "news", "once") ${moveToWorker()}
  return redis.call("incr", KEYS[1])`;

describe('a script that moves to a worker thread midway', () => {
  freezeScriptTime();
  let server: ShardRedis;
  let clients: Redis[];

  function connect(db = 0): Redis {
    const { port } = server.listener;
    const client = new Redis({ port, host: '127.0.0.1', db, enableReadyCheck: false });
    clients.push(client);
    return client;
  }

  beforeEach(async () => {
    clients = [];
    server = await ShardRedis.open({ plainOrder: 'connection' });
  });

  afterEach(async () => {
    for (const client of clients) client.disconnect();
    await server.close();
  });

  it('D65: takes effect once, and publishes once', async () => {
    const [redis, subscriber] = [connect(), connect()];
    const heard: string[] = [];
    subscriber.on('message', (_, message: string) => heard.push(message));
    await subscriber.subscribe('news');
    expect(await redis.eval(incrementTwice(), 1, 'a')).to.equal(2);
    await subscriber.ping();
    expect([await redis.get('a'), heard]).to.deep.equal(['2', ['once']]);
  });

  it('D65: takes effect once in a round, as a read, and without keys', async () => {
    const redis = connect();
    expect(await redis.eval(`redis.call("incr", "b") ${incrementTwice()}`, 1, 'a')).to.equal(2);
    const read = (key: string): string =>
      `local value = redis.call("get", "${key}") ${moveToWorker()} return value`;
    expect(await redis.eval_ro(read('a'), 1, 'a')).to.equal('2');
    expect(await redis.eval_ro(read('b'), 2, 'a', 'b')).to.equal('1');
    expect(await redis.eval(`redis.call("time") ${moveToWorker()} return 7`, 0)).to.equal(7);
  });

  it('D65, D951: takes effect once in a MULTI with many such scripts', async () => {
    const multi = connect().multi().incr('a');
    for (let n = 0; n < 10; n++) multi.eval(incrementTwice(), 1, 'a');
    const replies = await multi.incr('a').exec();
    expect(replies?.map(([, reply]) => reply)).to.deep.equal([
      1, 3, 5, 7, 9, 11, 13, 15, 17, 19, 21, 22,
    ]);
  });

  it('D65: keeps the order of its connection, and fails no other job of its slot', async () => {
    const send = async (redis: Redis, own: string): Promise<unknown[]> => {
      const replies = await Promise.all([
        redis.eval('return redis.call("hincrby", "shared", "n", 1)', 0),
        redis.incr(own),
        redis.eval(incrementTwice(), 1, own),
        redis.incr(own),
      ]);
      return replies.slice(1);
    };
    const replies = await Promise.all(['a', 'b', 'c', 'd'].map((own) => send(connect(1), own)));
    expect(replies).to.deep.equal(Array.from({ length: 4 }, () => [1, 3, 4]));
    expect(await connect(1).hget('shared', 'n')).to.equal('4');
  });

  it('D65: fails alone and without effect if it never ends', async () => {
    const [before, slow, after] = [connect(1), connect(1), connect(1)];
    await Promise.all(clients.map((client) => client.ping()));
    const increment = 'return redis.call("incr", "a")';
    const endless = `redis.call("incrby", "a", 100) ${moveToWorker()} while true do end`;
    const [first, problem, last] = await Promise.all([
      before.eval(increment, 0),
      slow.eval(endless, 0).catch(String),
      after.eval(increment, 0),
    ]);
    expect(problem).to.include('the script was stopped, and has changed nothing');
    expect([first, last]).to.have.members([1, 2]);
    expect(await before.get('a')).to.equal('2');
  });
});

describe('the calls of a script', () => {
  freezeScriptTime();

  it('D111: are each checked, even after an allowed call of the same command or key', async () => {
    const world = await World.start();
    try {
      const redis = new WorldRedis(world);
      const [own, shown, hidden] = [1, 2, 3].map((shard) => keyOn(shard)) as [
        string,
        string,
        string,
      ];
      const grant = { user: 'u', read: [bytes(own), bytes(shown)], write: [bytes(own)] };
      redis.permissions = UserPermissions.fromGrant(grant, () => undefined);
      const script = `local allowed = {}
        for _, name in ipairs({"get", "incr"}) do for _, key in ipairs(ARGV) do
          local reply = redis.pcall(name, key)
          allowed[#allowed + 1] = type(reply) == "table" and reply.err:sub(1, 6) or tostring(redis.acl_check_cmd(name, key))
        end end
        return table.concat(allowed, " ")`;
      expect(await redis.run(['EVAL', script, 1, own, own, shown, hidden])).to.deep.equal([
        'true true NOPERM true NOPERM NOPERM',
      ]);
    } finally {
      await world.close();
    }
  });
});
