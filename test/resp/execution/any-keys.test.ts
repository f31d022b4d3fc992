import { expect } from 'chai';
import { findCommand } from '../../../src/resp/commands/command-table.js';
import { hasPermission } from '../../../src/resp/definition/permissions.js';
import { getDatabasePrefix } from '../../../src/slots/databases.js';
import { UserPermissions } from '../../../src/auth/access.js';
import { parseNotificationFlags } from '../../../src/resp/pubsub/notification-flags.js';
import { bytes, put, write } from '../../shard/support/command-texts.js';
import { grant } from '../../shard/support/leases.js';
import { keyOn, World } from '../../shard/transactions/world.js';
import type { RedisValue } from '../../support/redis-client.js';
import { freezeScriptTime, WorldRedis, type CommandText } from '../support/world-redis.js';
import { cases, itWithAllCases } from '../../support/cases.js';

const [a, b, c] = [1, 2, 3].map((shard) => keyOn(shard)) as [string, string, string];
const numbers = (length: number): number[] => Array.from({ length }, (_, n) => n);
const members = (length: number): string[] => numbers(length).map((n) => `m${n}`);
const pairs = (length: number): (string | number)[] => numbers(length).flatMap((n) => [n, `m${n}`]);

describe('Redis jobs over the keys of three shards', () => {
  freezeScriptTime();
  let world: World;
  let redis: WorldRedis;
  beforeEach(async () => {
    world = await World.start();
    redis = new WorldRedis(world);
  });
  afterEach(() => world.close());

  /** Runs a command in a round that shard 1 coordinates. Returns its reply and its reads of shard 2. */
  async function countReads(command: CommandText): Promise<[RedisValue | undefined, number]> {
    const start = world.link.history.length;
    const [, reply] = await redis.run(`EXISTS ${a}`, command);
    return [reply, world.link.history.slice(start).filter((call) => call === 'read 2').length];
  }

  const large: Readonly<Record<string, readonly [readonly CommandText[], string]>> = {
    hash: [[['HSET', b, ...pairs(300)]], 'HMGET % 0 150 299'],
    set: [[['SADD', b, ...members(300)]], 'SMISMEMBER % m0 m299 none'],
    list: [[['RPUSH', b, ...members(300)]], 'LRANGE % 0 -1'],
    'sorted set': [[['ZADD', b, ...pairs(300)]], 'ZRANGE % 0 -1 WITHSCORES'],
    stream: [
      [
        ...numbers(300).map((n) => `XADD ${b} 1-${n} f ${n}`),
        `XGROUP CREATE ${b} g 0`,
        `XREADGROUP GROUP g me COUNT 5 STREAMS ${b} >`,
      ],
      'XREADGROUP GROUP g me STREAMS % 0',
    ],
  };
  const types = Object.entries(large);
  for (const [type, [fill, read]] of types.slice(0, cases(types.length)))
    it(`D176: take all elements of a large ${type} to another slot or database`, async () => {
      const readAt = async (key: string, database = 0): Promise<string> => {
        const replies = await world.resolve(redis.submit([read.replace('%', key)], { database }));
        return JSON.stringify(replies).replace(key, '');
      };
      await redis.run(...fill, `PEXPIRE ${b} 100000`);
      const before = await readAt(b);
      expect(await redis.run(`COPY ${b} ${a}`, `RENAME ${b} ${c}`)).to.deep.equal([1, 'OK']);
      expect([await readAt(a), await readAt(c)]).to.deep.equal([before, before]);
      expect(await redis.run(`MOVE ${c} 1`, `COPY ${a} ${b} DB 2`, `DEL ${a}`)).to.deep.equal([
        1, 1, 1,
      ]);
      await world.pass(2000);
      expect([await readAt(c, 1), await readAt(b, 2)]).to.deep.equal([before, before]);
      expect(await redis.run(`EXISTS ${a} ${b} ${c}`)).to.deep.equal([0]);
      const [ttl] = await world.resolve(redis.submit([`PTTL ${c}`], { database: 1 }));
      expect(ttl).to.be.within(90_000, 98_000);
    });

  itWithAllCases('take more elements to another slot than one log entry holds', async () => {
    for (const _ of numbers(2)) await redis.run(['RPUSH', b, ...numbers(5001)]);
    expect(await redis.run(`SET ${c} 1`, `RENAME ${b} ${a}`)).to.deep.equal(['OK', 'OK']);
    const replies = await redis.run(`GET ${c}`, `EXISTS ${b}`, `LLEN ${a}`);
    expect(replies).to.deep.equal(['1', 0, 10_002]);
  });

  itWithAllCases('count and delete keys of every type without reading their values', async () => {
    const strings = numbers(42).map((n) => `large${n}`);
    for (const key of strings) await redis.run(['SET', key, 'x'.repeat(1e6)]);
    await redis.run(`HSET ${a} f v`, ['ZADD', b, ...pairs(300)], `XADD ${c} 1-1 f v`);
    await redis.run(`SET brief 1 PX 100`, `EXPIRE ${b} 100`);
    await world.pass(200);
    const keys = [a, b, c, 'brief', 'absent', ...strings];
    expect(await redis.run(['EXISTS', ...keys], ['TOUCH', a, a])).to.deep.equal([45, 2]);
    // A job that needs its value arrives together with the deletion.
    const jobs = [[`SET {${a}}x 1`], [`HGET ${a} f`], [['DEL', ...keys]]];
    const replies = await world.resolve(Promise.all(jobs.map((job) => redis.submit(job))));
    expect(replies).to.deep.equal([['OK'], ['v'], [45]]);
    expect(await redis.run(['UNLINK', ...keys], `ZCARD ${b}`)).to.deep.equal([0, 0]);
  });

  it('refuse to delete a lease', async () => {
    const granted = world.write(2, grant(b, 60_000));
    await world.until('the lease is granted', () => granted.answers.length > 0);
    const [reply] = await redis.run(`DEL ${a} ${b}`);
    expect(reply).to.contain('WRONGTYPE');
    expect(await redis.run(`EXISTS ${a} ${b}`)).to.deep.equal([1]);
  });

  itWithAllCases('fetch many elements of a remote collection in few calls', async () => {
    const expectFewReads = async (command: CommandText, reply: RedisValue): Promise<void> => {
      const [actual, reads] = await countReads(command);
      expect(actual, String(command[0])).to.deep.equal(reply);
      expect(reads, `reads of ${command[0]}`).to.be.within(1, 6);
    };
    await redis.run(['HSET', b, ...pairs(500)]);
    await expectFewReads(['HSET', b, ...pairs(600)], 100);
    await expectFewReads(['HMGET', b, ...numbers(600)], members(600));
    await expectFewReads(['HDEL', b, ...numbers(700)], 600);
    await redis.run(['SADD', b, ...members(500)], ['SADD', c, ...members(400)]);
    await expectFewReads(['SINTERCARD', 2, b, c], 400);
    await expectFewReads(['ZINTERCARD', 2, b, c], 400);
    await expectFewReads(['SREM', b, ...members(500)], 500);
    await redis.run(['ZADD', b, ...pairs(500)]);
    await expectFewReads(['ZADD', b, ...pairs(600)], 100);
    await expectFewReads(['ZRANK', b, 'm550'], 550);
    await expectFewReads(['ZREM', b, 'm0', 'm599'], 2);
    expect(await redis.run(`ZPOPMIN ${b}`, `ZPOPMAX ${b}`, `DEL ${b}`)).to.deep.equal([
      ['m1', '1'],
      ['m598', '598'],
      1,
    ]);
    await redis.run(...numbers(100).map((n) => `XADD ${b} 1-${n} f v`), `XGROUP CREATE ${b} g 0`);
    expect((await countReads(`XREADGROUP GROUP g me STREAMS ${b} >`))[1]).to.be.below(12);
    await expectFewReads(['XACK', b, 'g', ...numbers(110).map((n) => `1-${n}`)], 100);
  });

  it('reserve the keys of SORT BY and GET together', async () => {
    await redis.run(['RPUSH', a, ...numbers(50)], ...numbers(50).map((n) => `HSET h${n} w ${-n}`));
    const start = world.link.history.length;
    const [sorted] = await redis.run(`SORT ${a} BY h*->w LIMIT 0 2 GET # GET h*->w`);
    expect(sorted).to.deep.equal(['49', '-49', '48', '-48']);
    expect(world.link.history.slice(start).filter((call) => call === 'reserve 2')).to.have.length(
      1,
    );
  });

  it('D111: check the permission for each key that a script or MOVE reaches', async () => {
    await redis.run(`MSET ${a} 1 ${b} 2 ${c} 3`);
    const allowed = [bytes(a), bytes(b)];
    redis.permissions = UserPermissions.fromGrant(
      { user: 'u', read: allowed, write: allowed },
      () => undefined,
    );
    const script = 'return {redis.call("get", ARGV[1]), redis.pcall("get", ARGV[2])}';
    const [read, moved, copied] = await redis.run(
      ['EVAL', script, 1, a, b, c],
      `MOVE ${a} 1`,
      `COPY ${a} ${b} DB 1`,
    );
    expect(String(read)).to.match(/^2,-NOPERM/);
    for (const reply of [moved, copied]) expect(reply).to.match(/^-NOPERM/);
  });

  it('D111: check the destination of COPY in the database that it names', async () => {
    const inOne = (...lines: string[]): Promise<RedisValue[]> =>
      world.resolve(redis.submit(lines, { database: 1 }));
    await inOne('SET x 1');
    const grant = { user: 'u', read: [getDatabasePrefix(1)], write: [getDatabasePrefix(2)] };
    const permissions = UserPermissions.fromGrant(grant, () => undefined);
    const isAllowed = (line: string): boolean => {
      const argv = line.split(' ').map((word) => Buffer.from(word));
      const command = findCommand(argv[0]);
      return command !== undefined && hasPermission(permissions, command, argv, 1);
    };
    const lines = ['COPY x y DB 2', 'COPY x y', 'COPY x y DB 2 DB 1', 'COPY x y DB'];
    expect(lines.map(isAllowed)).to.deep.equal([true, false, false, false]);
    redis.permissions = permissions;
    const [copied, ...denied] = await inOne('COPY x y DB 2', 'COPY x y DB 3', 'COPY x y DB 0');
    expect(copied).to.equal(1);
    expect(denied.map((reply) => String(reply).slice(0, 7))).to.eql(['-NOPERM', '-NOPERM']);
  });

  it('list a numbered database with the keys that the job has moved out of it', async () => {
    const inOne = (...lines: string[]): Promise<RedisValue[]> =>
      world.resolve(redis.submit(lines, { database: 1 }));
    await inOne('MSET x 1 y 2', 'PSETEX gone 1 3');
    await world.pass(20);
    expect(await inOne('MOVE x 0', 'SET z 3', 'KEYS *')).to.deep.equal([1, 'OK', ['y', 'z']]);
    expect(await redis.run('GET x')).to.deep.equal(['1']);
  });

  it('D112: send the messages and notifications of the attempt that commits, after its commit', async () => {
    redis.notifier.configure(parseNotificationFlags('Eg') ?? 0);
    await redis.run(`SET ${a} 1`);
    const trap = world.link.hold('prepare', 2);
    const replies = redis.submit([`RENAME ${a} ${b}`, 'PUBLISH news done', `MOVE ${b} 3`]);
    await world.until('the prepare is sent', () => trap.calls.length > 0);
    expect(redis.messages).to.deep.equal([]);
    trap.stop();
    trap.first.drop();
    await world.resolve(replies);
    expect(redis.messages).to.deep.equal([
      `__keyevent@0__:rename_from ${a}`,
      `__keyevent@0__:rename_to ${b}`,
      'news done',
      `__keyevent@0__:move_from ${b}`,
      `__keyevent@3__:move_to ${b}`,
    ]);
  });

  it('D67: abort EXEC if a watched key of another shard was created and removed', async () => {
    const watch = `WATCH ${a} ${b}`;
    const exec = async (between: () => Promise<unknown>): Promise<number> => {
      const [, position] = await world.resolve(redis.submit([watch], { wantPosition: true }));
      await between();
      const job = redis.submit([watch, `INCR ${c}`], { watchedAt: [String(position)] });
      return (await world.resolve(job)).length;
    };
    expect(await exec(() => redis.run(`SET {${b}}other 1`))).to.equal(2);
    expect(await exec(() => redis.run(`SET ${b} 1`, `DEL ${b}`))).to.equal(0);
    expect(await world.finalValues([c])).to.deep.equal(['1']);
  });

  it('give a watched stream the same version in a round as in its slot', async () => {
    await redis.run(`XADD ${b} 1 f v`, `XGROUP CREATE ${b} g 0`);
    const [inSlot] = await redis.run(`WATCH ${b}`);
    await redis.run(`XREADGROUP GROUP g ann STREAMS ${b} >`);
    expect(await redis.run(`WATCH ${b}`, `INCR ${a}`)).to.deep.equal([inSlot, 1]);
    await redis.run(`XADD ${b} 2 f v`);
    expect(await redis.run(`WATCH ${b}`, `INCR ${a}`)).to.not.deep.equal([inSlot, 2]);
  });

  for (const [rule, mayBeBuffered] of [
    ['D140', false],
    ['D960', true],
  ] as const)
    it(`${rule}: take effect once for each ${mayBeBuffered ? 'buffered ' : ''}receipt, also at the next leader and within one round`, async () => {
      const session = { id: Buffer.alloc(16, 1), sequence: 1, isInquiry: false, mayBeBuffered };
      const send = (fields = {}): Promise<RedisValue[]> =>
        redis.submit([`INCR ${a}`, `INCR ${b}`], { session: { ...session, ...fields } });
      expect(await world.resolve(Promise.all([send(), send()]))).to.deep.equal([
        [1, 1],
        [1, 1],
      ]);
      await world.elect(1, 2);
      expect(await world.resolve(send({ isInquiry: true }))).to.deep.equal([1, 1]);
      expect(await world.resolve(send({ sequence: 2, isInquiry: true }))).to.deep.equal([]);
      expect(await world.resolve(send({ sequence: 2 }))).to.deep.equal([]);
      expect(await world.finalValues([a, b])).to.deep.equal(['1', '1']);
    });

  it('report what they have replaced to a client that caches keys', async () => {
    const written = world.write(2, write(put(b, 'old')));
    await world.until('the put', () => written.answers.length > 0);
    const job = redis.submit([`GET ${a}`, `MSET ${b} 1 ${c} 1`], { wantChanges: true });
    const [, , [onRead, replaced, created] = []] = (await world.resolve(job)) as number[][];
    expect([onRead, created]).to.deep.equal([-2, 0]);
    expect(replaced).to.be.above(0);
  });
});
