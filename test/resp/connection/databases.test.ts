import { expect } from 'chai';
import { findDatabase, getDatabaseSlot, numberedDatabases } from '../../../src/slots/databases.js';
import { itWithAllCases } from '../../support/cases.js';
import type { RedisClient, RedisValue } from '../../support/redis-client.js';
import { ShardRedis } from '../support/shard-redis.js';

describe('numbered Redis databases', () => {
  let redis: ShardRedis;
  let client: RedisClient;
  let other: RedisClient;
  const open = async (defaultDatabase = 0): Promise<void> => {
    redis = await ShardRedis.open({ isFlushEnabled: true, defaultDatabase });
    [client, other] = [redis.client(), redis.client()];
  };
  beforeEach(() => open());
  afterEach(() => redis.close());

  /** Pipelines the comma-separated commands. */
  const send = (commands: string, sender = client): Promise<readonly RedisValue[]> =>
    sender.askAll(commands.split(', '));
  const last = async (commands: string, sender = client): Promise<RedisValue | undefined> =>
    (await send(commands, sender)).at(-1);

  it('have distinct slots and prefixes', () => {
    expect(new Set(numberedDatabases.map(getDatabaseSlot)).size).to.equal(15);
    const keys = ['{redis.db1}a', '{redis.db15}', '{redis.db16}a', '{redis.db0}a', 'a{redis.db1}'];
    expect(keys.map((key) => findDatabase(Buffer.from(key)))).to.deep.equal([1, 15, 0, 0, 0]);
  });

  for (const [database, command] of [
    [0, 'RANDOMKEY'],
    [1, 'RANDOMKEY'],
    [1, "EVAL return(redis.call('randomkey')) 0"],
  ] as const)
    it(`let ${command} pick keys far into a slot of database ${database}`, async () => {
      const keys = Array.from({ length: 1000 }, (_, n) => [`{t}a${n}`, `{t}z${n}`]).flat();
      await client.ask(`SELECT ${database}`);
      for (let at = 0; at < keys.length; at += 200)
        expect(await client.ask(`MSET ${keys.slice(at, at + 200).join(' 1 ')} 1`)).to.equal('OK');
      const picked = await client.askAll(Array.from({ length: 20 }, () => command));
      expect(keys).to.include.members([...picked]);
      expect(picked.some((key) => String(key).startsWith('{t}z'))).to.equal(true);
    });

  it('are counted by CONFIG GET', async () => {
    expect(await client.ask('CONFIG GET databases')).to.deep.equal(['databases', '16']);
  });

  it('store a key under its prefix, on the fast paths and in jobs', async () => {
    await client.ask('SELECT 1');
    for (const command of ['SET a x', 'INCR n', 'APPEND b y', 'SET  empty', 'SETEX t 100 z'])
      await client.ask(command);
    const stored = ['a', 'n', 'b', '', 't'].map((key) => `{redis.db1}${key}`);
    expect(await redis.served.values(stored)).to.deep.equal(['x', '1', 'y', 'empty', 'z']);
    expect([await client.ask('GET a'), await client.ask('GET t')]).to.deep.equal(['x', 'z']);
    expect(await send('GET a, SELECT 2, GET a', other)).to.deep.equal([null, 'OK', null]);
  });

  it('accept any keys in one command', async () => {
    expect(await last('SELECT 1, MSET a 1 {x}b 2, RENAME a c, MGET a {x}b c')).to.deep.equal([
      null,
      '2',
      '1',
    ]);
  });

  it('show scripts and blocked clients the names that they gave', async () => {
    await client.ask('SELECT 1');
    const popped = client.ask('BLPOP p q 0');
    await send('RPUSH q zero, SELECT 1, RPUSH q one', other);
    expect(await popped).to.deep.equal(['q', 'one']);
    const script = "return{KEYS[1],redis.call('incr',KEYS[1])}";
    expect(await send(`EVAL ${script} 1 n, GET n`)).to.deep.equal([['n', 1], '1']);
  });

  it('D108: execute each command of a pipeline in the database that was selected before it', async () => {
    await send('APPEND a 0, APPEND a 0, SELECT 1, APPEND a 1, APPEND a 1, RESET, APPEND a 0');
    expect(await redis.served.values(['a', '{redis.db1}a'])).to.deep.equal(['000', '11']);
    await send('MULTI, PING, SELECT 0, EXEC, SELECT 2');
    expect(await client.ask('CLIENT INFO')).to.contain(' db=2 ');
  });

  it('D108: execute the commands that arrive together without those of other clients', async () => {
    const elements = Array.from({ length: 200 }, (_, n) => String(n));
    await send(`SELECT 1, RPUSH q ${elements.join(' ')}`);
    const takeAll = async (worker: RedisClient): Promise<readonly RedisValue[]> => {
      await worker.ask('SELECT 1');
      const taken: RedisValue[] = [];
      for (let round = 0; round < 10; round++) {
        const [page = null] = await send('LRANGE q 0 4, LTRIM q 5 -1', worker);
        taken.push(page);
      }
      return taken;
    };
    const taken = await Promise.all(Array.from({ length: 4 }, () => takeAll(redis.client())));
    expect(taken.flat(2)).to.have.members(elements);
  });

  it('watch a key in the database of its WATCH', async () => {
    await send('SELECT 1, WATCH a');
    await other.ask('SET a 0');
    expect(await last('MULTI, SET b 1, EXEC, WATCH a')).to.equal('OK');
    expect(await client.ask('GET b')).to.equal('1');
    await send('SELECT 1, SET a 1', other);
    expect(await last('SELECT 2, MULTI, PING, EXEC')).to.equal(null);
    expect(await last('WATCH a, SELECT 1, MULTI, SET a 2, EXEC')).to.match(
      /^-EXECABORT.*one database/,
    );
    expect(await last('WATCH a, SELECT 2, WATCH a, MULTI, SET a 2, EXEC')).to.match(/^-EXECABORT/);
  });

  it('reject what would span two databases, and numbers out of range', async () => {
    await send('SELECT 1, SET a 1');
    for (const [commands, reply] of [
      ['SELECT 16', /^-ERR DB index is out of range$/],
      ['SELECT -1', /^-ERR DB index is out of range$/],
      ['SELECT x', /^-ERR value is not an integer/],
      ['MOVE a 1', /objects are the same/],
      ['MOVE a 16', /^-ERR DB index is out of range$/],
      ['SWAPDB 1 2', /^-ERR SWAPDB is not supported/],
      ['MULTI, SELECT 2, SET a 2, EXEC', /^-EXECABORT/],
      [`SET ${'k'.repeat(4090)} 1`, /^-ERR key length/],
    ] as const)
      expect(await last(commands), commands).to.match(reply);
    expect(await last('COPY a b DB 1, MULTI, SELECT 1, GET b, EXEC')).to.deep.equal(['OK', '1']);
  });

  itWithAllCases(
    'are scanned and flushed separately, also where database 0 shares their slot',
    async () => {
      const neighbours = ['a{redis.db1}', '~{redis.db1}'];
      await send(
        `MSET ${neighbours.join(' 0 ')} 0, SELECT 10, SET ten 1, SELECT 1, MSET a 1 b 1 c 1`,
      );
      const scanAll = async (sender: RedisClient): Promise<readonly RedisValue[]> => {
        const found: RedisValue[] = [];
        let cursor = '0';
        do {
          const [next, keys] = (await sender.ask(`SCAN ${cursor} COUNT 1`)) as [string, string[]];
          found.push(...keys);
          cursor = next;
        } while (cursor !== '0');
        return found;
      };
      expect([await scanAll(client), await scanAll(other)]).to.deep.equal([
        ['a', 'b', 'c'],
        neighbours,
      ]);
      expect(await client.ask('KEYS b*')).to.deep.equal(['b']);
      expect(await client.ask('RANDOMKEY')).to.be.oneOf(['a', 'b', 'c']);
      expect(await last('FLUSHDB, KEYS *')).to.deep.equal([]);
      expect(await send('KEYS *, FLUSHDB, RANDOMKEY', other)).to.deep.equal([
        neighbours,
        'OK',
        null,
      ]);
      expect(await send('SELECT 10, KEYS *', other)).to.deep.equal(['OK', ['ten']]);
      expect(await last('FLUSHALL, SELECT 10, KEYS *')).to.deep.equal([]);
    },
  );

  it('stand in for database 0 with --redis-plain-database', async () => {
    await redis.close();
    await open(3);
    await send('SET a 1, SELECT 1, SELECT 0, RENAME a b, SELECT 1, RESET, APPEND b 2');
    expect(await redis.served.values(['{redis.db3}b'])).to.deep.equal(['12']);
  });

  it('resolve database 0 in COPY and MOVE with --redis-plain-database', async () => {
    await redis.close();
    await open(3);
    await send('SET a 1, SELECT 1, MSET x 2 y 3, SELECT 0');
    const same = '-ERR source and destination objects are the same';
    for (const [commands, reply] of [
      ['COPY a b DB 0', 1],
      ['COPY a b DB 0', 0],
      ['COPY a b DB 0 REPLACE', 1],
      ['MULTI, SELECT 0, COPY a c DB 0, EXEC', ['OK', 1]],
      ["EVAL return(redis.call('copy','a','d','DB',0)) 0", 1],
      ['COPY a a DB 0', same],
      ['MOVE a 0', same],
      ['SELECT 1, COPY x x DB 0', 1],
      ['MOVE y 0', 1],
      ['SELECT 0, MGET b c d x y', ['1', '1', '1', '2', '3']],
    ] as const)
      expect(await last(commands), commands).to.deep.equal(reply);
    expect(await redis.served.values(['{redis.db3}d', '{redis.db3}y'])).to.deep.equal(['1', '3']);
  });
});
