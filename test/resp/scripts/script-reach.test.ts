import { expect } from 'chai';
import { Redis } from 'ioredis';
import { itWithAllCases } from '../../support/cases.js';
import { isInstalled, RealRedis } from '../support/real-redis.js';
import { RawConnection } from '../support/raw-connection.js';
import { ShardRedis } from '../support/shard-redis.js';

const messageOf = (work: Promise<unknown>): Promise<string> => work.then(String, String);

describe('what scripts and transactions can reach', () => {
  let server: ShardRedis;
  let clients: Redis[];

  function connect(db = 0): Redis {
    const { port } = server.listener;
    const client = new Redis({ port, host: '127.0.0.1', db, enableReadyCheck: false });
    clients.push(client);
    return client;
  }

  /** Subscribes to the channel `news`, and returns a function that waits for all its messages. */
  async function subscribe(): Promise<() => Promise<readonly string[]>> {
    const subscriber = connect();
    const heard: string[] = [];
    subscriber.on('message', (_, message: string) => heard.push(message));
    await subscriber.subscribe('news');
    return () => subscriber.ping().then(() => heard);
  }

  beforeEach(async () => {
    clients = [];
    server = await ShardRedis.open();
  });

  afterEach(async () => {
    for (const client of clients) client.disconnect();
    await server.close();
  });

  it('lets a script use undeclared keys of its slot, even if it declares none', async () => {
    const redis = connect();
    const script = 'redis.call("rpush", "{q}list", "x") return redis.call("incr", "{q}count")';
    expect(await redis.eval(script, 1, '{q}')).to.equal(1);
    expect(await redis.eval(script, 0)).to.equal(2);
    expect(await redis.eval_ro('return redis.call("llen", "{q}list")', 0)).to.equal(2);
  });

  it('rejects an empty or oversized undeclared key', async () => {
    const set = (key: string): Promise<string> =>
      messageOf(connect().eval('redis.call("set", ARGV[1], 1)', 1, '{q}', key));
    expect(await set('')).to.include('key is empty');
    expect(await set(`{q}${'x'.repeat(5000)}`)).to.include('key length');
  });

  it('wakes a client that is blocked on an undeclared key, before later jobs run', async () => {
    const [worker, producer] = [connect(1), connect(1)];
    const reads = server.served.shard.operations;
    const moved = worker.blmove('wait', 'active', 'LEFT', 'LEFT', 0);
    await server.served.until('the wait', () => server.served.shard.operations > reads);
    await server.served.settle();
    await producer.eval('redis.call("rpush", "wait", "job")', 1, 'meta');
    expect(await producer.lrange('active', 0, -1)).to.deep.equal(['job']);
    expect(await moved).to.equal('job');
  });

  it('fails EXEC if a script wrote a watched key without declaring it', async () => {
    const [watcher, writer] = [connect(1), connect(1)];
    for (const script of [
      'redis.call("set", "k", 1) redis.call("del", "k")',
      'redis.call("set", "k", 1)',
    ]) {
      await watcher.watch('k');
      await writer.eval(script, 0);
      expect(await watcher.multi().set('other', 1).exec()).to.equal(null);
    }
  });

  itWithAllCases(
    'D112: publishes in order, and nothing of a run that is repeated or stopped',
    async () => {
      const [redis, heard] = [connect(1), await subscribe()];
      const publish = 'local count = redis.call("publish", "news", ARGV[1]) ';
      // A scan makes the script run again under the slot's lock.
      expect(await redis.eval(`${publish} redis.call("dbsize") return count`, 0, 'a')).to.equal(1);
      const tooLarge =
        'local text = string.rep("x", 1e6) for _ = 1, 68 do redis.call("publish", "news", text) end';
      expect(await messageOf(redis.eval(publish + tooLarge, 0, 'lost'))).to.include('limit');
      await redis.multi().publish('news', 'b').eval(publish, 0, 'c').publish('news', 'd').exec();
      await connect().eval(publish, 0, 'e');
      await connect().eval(`${publish} redis.call("get", "k")`, 0, 'f');
      expect(await heard()).to.deep.equal(['a', 'b', 'c', 'd', 'e', 'f']);
    },
  );

  it('pages through a database with SCAN while it deletes', async () => {
    const redis = connect(1);
    await redis.eval('for i = 1, 2200 do redis.call("set", "k" .. i, i) end', 0);
    const step = `local page = redis.call("scan", ARGV[1], "match", "k1*", "count", 20)
      for _, key in ipairs(page[2]) do redis.call("del", key) end return page[1]`;
    let [cursor, pages]: [unknown, number] = ['0', 0];
    do {
      cursor = await redis.eval(step, 0, String(cursor));
      pages++;
    } while (cursor !== '0');
    expect([pages, await redis.eval('return redis.call("dbsize")', 0)]).to.deep.equal([2, 1089]);
  });

  it('runs a blocking pop without waiting, as Redis does since 7.2', async () => {
    const redis = connect();
    const call = (command: string): Promise<unknown> =>
      redis.eval('return redis.call(unpack(ARGV))', 0, ...command.split(' '));
    for (const [fill, pop, reply] of [
      ['rpush from x', 'blpop from 0', ['from', 'x']],
      ['rpush from x', 'brpop from 0', ['from', 'x']],
      ['rpush from x', 'brpoplpush from to 0', 'x'],
      ['rpush from x', 'blmove from to left left 0', 'x'],
      ['zadd from 1 x', 'bzpopmin from 0', ['from', 'x', '1']],
      ['zadd from 1 x', 'bzpopmax from 0', ['from', 'x', '1']],
    ] as const) {
      await call(fill);
      expect([await call(pop), await call(pop)], pop).to.deep.equal([reply, null]);
    }
  });

  it('names a command that is not available', async () => {
    const redis = connect();
    expect(await messageOf(redis.eval('redis.call("flushall")', 0))).to.include("'flushall'");
  });

  for (const database of [0, 1])
    it(`answers like redis-server in database ${database}`, async function () {
      if (!isInstalled) this.skip();
      const real = await RealRedis.start();
      const ours = RawConnection.toPort(server.listener.port);
      try {
        for (const line of [`select ${database}`, ...comparedCommands]) {
          const argv = (
            line.startsWith('lua ') ? ['eval', line.slice(4), '0'] : line.split(' ')
          ).map((word) => Buffer.from(word));
          expect(String(await ours.send(argv)), line).to.equal(String(await real.send(argv)));
        }
      } finally {
        ours.close();
        real.close();
      }
    });
});

const comparedCommands = [
  'lua return {redis.call("dbsize"), redis.call("randomkey"), redis.call("keys", "*")}',
  'lua redis.call("set", "only", 1) return {redis.call("randomkey"), redis.call("scan", 0)}',
  'lua redis.call("del", "only") return {redis.call("dbsize"), redis.call("scan", 0)}',
  'lua return redis.pcall("scan", "x")',
  'lua return string.match(redis.call("info", "server"), "redis_version:%d+")',
  'lua return {redis.call("echo", "x"), redis.call("exists", "a", "b")}',
  'lua return {redis.call("publish", "c", "m"), redis.call("spublish", "c", "m")}',
  'lua #!lua flags=no-writes\nreturn redis.pcall("publish", "c", "m")',
  'lua return redis.pcall("watch", "a")',
  'lua return redis.pcall("blpop")',
  'lua return {redis.call("blmpop", 0, 1, "a", "left"), redis.call("bzmpop", 0, 1, "a", "min")}',
  'rpush ids 3 1 4 2',
  'mset w_1 30 w_2 10 w_3 20 name_1 one name_3 three name_4 four',
  'hset user_1 age 7',
  'hset user_2 age 5',
  'lua local keys = redis.call("keys", "w_*") table.sort(keys) return keys',
  'lua return redis.call("scan", 0, "match", "*s", "count", 100, "type", "list")',
  'sort ids by w_*',
  'sort ids by w_* desc limit 1 2 get # get name_*',
  'sort ids by name_* alpha',
  'sort ids by name_*',
  'sort_ro ids by user_*->age get user_*->age get user_* get w_*->x get constant get user_*->',
  'sort ids by nosort by w_* get name_* store out',
  'lrange out 0 -1',
  'lua return redis.call("sort", "ids", "by", "w_*", "get", "name_*")',
  ...'multi, set new 1, keys ne*, dbsize, publish c m, blpop a 0, exec'.split(', '),
  ...'multi, brpoplpush a b 0, blmove a b left left 0, bzpopmin a 0, exec'.split(', '),
  ...'multi, blmpop 0 1 a left, bzmpop 0 1 a min, blpop ids 0, exec'.split(', '),
];
