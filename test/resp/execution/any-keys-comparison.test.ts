import { expect } from 'chai';
import { keyOn, World } from '../../shard/transactions/world.js';
import { parse, type RedisValue } from '../../support/redis-client.js';
import { drawCommands } from '../support/random-commands.js';
import { isInstalled, RealRedis } from '../support/real-redis.js';
import { WorldRedis } from '../support/world-redis.js';

const keys = [keyOn(1), keyOn(2), keyOn(3), `{${keyOn(2)}}same`];
const numbers = (length: number): string[] => Array.from({ length }, (_, n) => String(n));
/** This many elements are stored in a record each. */
const large = numbers(150);
const commandsPerJob = 6;
const jobCount = 40;

const anyType = ['RENAME key key', 'COPY key key REPLACE', 'EXISTS key key'];
const words = {
  key: keys,
  n: ['0', '1', '2', '75', '76', '148', '149', '150', '200'],
  pair: ['n n'],
  id: ['1-0', '1-1', '1-2', '1-3', '1-75', '1-130', '1-149', '2-0'],
  end: ['LEFT', 'RIGHT'],
  who: ['ann', 'bob'],
  count: ['1', '3', '40', '140'],
};

/** For each type, the commands that fill the key `%`, and those that are then drawn. */
const cases: Readonly<Record<string, readonly [readonly string[], readonly string[]]>> = {
  hashes: [
    [`HSET % ${large.map((n) => `${n} ${n}`).join(' ')}`],
    ['HSET key pair pair*', 'HDEL key n n*', 'HMGET key n n*', 'HINCRBY key n 1', 'HLEN key'],
  ],
  sets: [
    [`SADD % ${large.join(' ')}`],
    ['SADD key n n*', 'SREM key n n*', 'SMOVE key key n', 'SINTERCARD 2 key key', 'SORT key'],
  ],
  lists: [
    [`RPUSH % ${large.join(' ')}`],
    [
      'LMOVE key key end end',
      'LINSERT key BEFORE n x',
      'LREM key 1 n',
      'LRANGE key n n',
      'LPUSH key n',
    ],
  ],
  'sorted sets': [
    [`ZADD % ${large.map((n) => `${n} ${n}`).join(' ')}`],
    [
      'ZADD key pair pair*',
      'ZREM key n n*',
      'ZPOPMIN key 2',
      'ZMPOP 2 key key MAX',
      'ZRANK key n',
      'ZRANGE key n n WITHSCORES',
      'ZCOUNT key n n',
      'ZDIFF 2 key key',
      'ZUNIONSTORE key 2 key key',
    ],
  ],
  streams: [
    [...large.map((n) => `XADD % 1-${n} f ${n}`), 'XGROUP CREATE % g 0'],
    [
      'XADD key 2-* f v',
      'XDEL key id',
      'XRANGE key id + COUNT count',
      'XTRIM key MAXLEN 140',
      'XREADGROUP GROUP g who COUNT count STREAMS key >',
      'XACK key g id id*',
      'XPENDING key g',
      'XREADGROUP GROUP g who COUNT count STREAMS key id',
      'XCLAIM key g who 0 id JUSTID',
    ],
  ],
};

describe('large collections in rounds over three shards, compared with redis-server', function () {
  this.timeout(120_000);
  let real: RealRedis | undefined;
  let world: World;
  before(async function () {
    if (!isInstalled) this.skip();
    real = await RealRedis.start();
  });
  after(() => real?.close());
  beforeEach(async () => {
    world = await World.start();
  });
  afterEach(() => world.close());

  async function askReal(argv: readonly string[]): Promise<RedisValue> {
    const reply = await real?.send(argv.map((word) => Buffer.from(word)));
    return parse(reply?.toString('latin1') ?? '', 0)?.value ?? null;
  }

  for (const [name, [fill, commands]] of Object.entries(cases))
    it(`give the same replies for ${name}`, async () => {
      const redis = new WorldRedis(world);
      const compare = async (job: readonly (readonly string[])[]): Promise<void> => {
        const expected = await Promise.all(job.map(askReal));
        expect(await redis.run(...job), job.join('; ').slice(0, 500)).to.deep.equal(expected);
      };
      await askReal(['FLUSHALL']);
      const count = jobCount * commandsPerJob;
      const all = [...commands, ...commands, ...commands, ...anyType];
      const drawn = drawCommands({ seed: 31, count, commands: all, words });
      for (let at = 0; at < count; at += commandsPerJob) {
        // RENAME leaves ever fewer keys, so they are filled again from time to time.
        if (at % (20 * commandsPerJob) === 0)
          for (const key of keys)
            await compare([`DEL ${key}`, ...fill].map((line) => line.replace('%', key).split(' ')));
        await compare(drawn.slice(at, at + commandsPerJob));
      }
    });
});
