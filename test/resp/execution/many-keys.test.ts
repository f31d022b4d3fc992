import { expect } from 'chai';
import { UserPermissions } from '../../../src/auth/access.js';
import { MiB } from '../../../src/runtime/bytes.js';
import { createKeyLister, ListingStalled } from '../../../src/resp/execution/round-listing.js';
import { Call } from '../../../src/shard/base/call.js';
import { bytes, put, write } from '../../shard/support/command-texts.js';
import { keyOn, World } from '../../shard/transactions/world.js';
import type { RedisValue } from '../../support/redis-client.js';
import { freezeScriptTime, WorldRedis } from '../support/world-redis.js';
import { itWithAllCases } from '../../support/cases.js';

const [a, b, c] = [1, 2, 3].map((shard) => keyOn(shard)) as [string, string, string];
const numbers = (length: number): number[] => Array.from({ length }, (_, n) => n);
const sorted = (keys: RedisValue | undefined): string[] => [...(keys as string[])].sort();

describe('jobs that list or visit many keys of three shards', function () {
  this.timeout(600_000);
  freezeScriptTime();
  let world: World;
  let redis: WorldRedis;
  beforeEach(async () => {
    world = await World.start();
    redis = new WorldRedis(world);
  });
  afterEach(() => world.close());

  const evaluate = async (script: string): Promise<RedisValue | undefined> =>
    (await redis.run(['EVAL', script, 1, a]))[0];
  const countReserves = (): number =>
    world.link.history.filter((call) => call.startsWith('reserve')).length;

  it('D185: list the writes and deletions of their own round, each key once in all pages', async () => {
    await redis.run(['MSET', ...numbers(40).flatMap((n) => [`old${n}`, n])]);
    const earlier = redis.submit([`MSET ${a} 1 {redis.db1}hidden 1`]);
    const found = await evaluate(`
      for n = 0, 9 do redis.call('del', 'old' .. n) redis.call('rpush', 'new' .. n, 1) end
      -- An unknown cursor starts at slot 0 too, but leaves the script in the round of the MSET.
      local cursor, found = '1', {}
      repeat
        local page = redis.call('scan', cursor, 'count', 3)
        for _, key in ipairs(page[2]) do table.insert(found, key) end
        cursor = page[1]
      until cursor == '0'
      return {found, redis.call('keys', '{redis.db1}*')}`);
    await earlier;
    const expected = [a, ...numbers(40).map((n) => `${n < 10 ? 'new' : 'old'}${n}`)].sort();
    expect((found as RedisValue[]).map(sorted)).to.deep.equal([expected, ['{redis.db1}hidden']]);
    const [, , all] = await redis.run(`DEL ${a}`, 'SET own 1', 'KEYS *');
    expect(sorted(all)).to.deep.equal([...expected.filter((key) => key !== a), 'own'].sort());
  });

  it('let RANDOMKEY pick keys far into a slot', async () => {
    const keys = numbers(1000).flatMap((n) => [`{t}a${n}`, `{t}z${n}`]);
    await redis.run(['MSET', ...keys.flatMap((key) => [key, 1])]);
    const picked = await evaluate(`
      local keys = {}
      for n = 1, 12 do keys[n] = redis.call('randomkey') end
      return keys`);
    expect(keys).to.include.members(picked as string[]);
    expect((picked as string[]).some((key) => key.startsWith('{t}z'))).to.equal(true);
  });

  it('D185: wait for the lock of a committed round', async () => {
    const trap = world.link.hold('finish', 3);
    await redis.run(`MSET ${b} 1 ${c} 1`);
    const waiting = redis.submit([`EXISTS ${a}`, 'KEYS *']);
    await world.pass(100);
    trap.release();
    expect(sorted((await world.resolve(waiting))[1])).to.deep.equal([b, c].sort());
  });

  it('leave their round without any effect if a lock lasts', async () => {
    world.link.hold('finish', 3);
    world.link.hold('status');
    await redis.run(`MSET ${b} 1 ${c} 1`);
    const list = (command: string): Promise<unknown> =>
      redis.run(`SET ${a} 1`, command).catch((error: unknown) => error);
    expect(await list('SCAN 1')).to.be.instanceOf(ListingStalled);
    expect(await list('KEYS *')).to.include({ code: 'KV_MOVING', outcome: 'notApplied' });
    expect(await redis.run(`EXISTS ${a} ${b}`)).to.deep.equal([1]);
  });

  it('list only the prefixes that the user may read', async () => {
    await redis.run('MSET own:1 1 own:2 2 other 3');
    const grant = { user: 'ann', read: [bytes('own:'), bytes(a)], write: [bytes(a)] };
    redis.permissions = UserPermissions.fromGrant(grant, () => undefined);
    expect(sorted(await evaluate('return redis.call("keys", "own:*")'))).to.deep.equal([
      'own:1',
      'own:2',
    ]);
    for (const call of ['"keys", "o*"', '"scan", 0', '"dbsize"', '"randomkey"'])
      expect(await evaluate(`return redis.pcall(${call})`), call).to.match(/^-NOPERM/);
  });

  itWithAllCases(
    'D186: fetch predictable keys together, and keep nothing of the reconnaissance run',
    async () => {
      world.hasLocalReplicas = false;
      await redis.run(['MSET', ...numbers(400).flatMap((n) => [`job${n}`, `parent${n}`])]);
      const reserves = countReserves();
      const script = `redis.call('publish', 'news', redis.call('incr', KEYS[1]))
      for n = 0, 399 do
        local parent = redis.call('get', 'job' .. n)
        redis.call('incr', parent or 'orphans')
      end
      return redis.call('mget', KEYS[1], 'parent0', 'parent399', 'orphans')`;
      expect(await evaluate(script)).to.deep.equal(['1', '1', '1', null]);
      expect(redis.messages).to.deep.equal(['news 1']);
      expect(countReserves() - reserves, 'calls for 800 keys').to.be.below(350);
      const before = countReserves();
      const remove =
        'local sum = 0 for n = 0, 399 do sum = sum + redis.call("del", "job" .. n) end return sum';
      const replies = [`INCR ${a}`, ['EVAL', remove, 1, a], `INCR ${a}`].map((each) =>
        redis.submit([each]),
      );
      expect(await world.resolve(Promise.all(replies))).to.deep.equal([[2], [400], [3]]);
      expect(countReserves() - before, 'calls for 400 keys').to.be.below(100);
    },
  );

  it('D186: do not wait for a silent shard whose keys they only seemed to need', async () => {
    world.hasLocalReplicas = false;
    await redis.run(['MSET', ...numbers(100).flatMap((n) => [`{${b}}cache${n}`, 1])]);
    world.link.hold('any', 3);
    const script = `local sum = 0
      for n = 0, 99 do
        sum = sum + (redis.call('get', '{${b}}cache' .. n) or redis.call('incr', '{${c}}' .. n))
      end
      return sum`;
    expect(await evaluate(script)).to.equal(100);
    expect(world.link.history.filter((call) => call.startsWith('reserve 3'))).to.not.be.empty;
  });

  it('D190: stop waiting for a page before their deadline', async () => {
    const { clock } = world;
    const listKeys = createKeyLister({ scan: () => undefined, mapVersion: () => 1 }, clock);
    const call = new Call(clock.monotonicMs() + 3000);
    const range = { prefix: bytes(''), after: undefined, lengthMax: 1 };
    const waiting = listKeys(range, call).catch((stalled: unknown) =>
      (stalled as ListingStalled).waitForPage(),
    );
    const error = await world.resolve(waiting.catch((each: unknown) => each));
    expect(error).to.include({ code: 'KV_UNAVAILABLE', outcome: 'notApplied' });
    expect(call.deadlineMs - clock.monotonicMs()).to.be.within(300, 700);
  });

  it('follow a chain of keys that cannot be predicted', async () => {
    world.hasLocalReplicas = false;
    await redis.run(['MSET', ...numbers(300).flatMap((n) => [`link${n}`, n + 1])]);
    const script =
      'local at = 0 while at < 300 do at = redis.call("get", "link" .. at) + 0 end return at';
    expect(await evaluate(script)).to.equal(300);
  });

  for (const hasLocalReplicas of [false, true])
    itWithAllCases(
      `D186: are not failed by wrong predictions, and gain no room from right ones${hasLocalReplicas ? ' with local reads' : ''}`,
      async () => {
        world.hasLocalReplicas = hasLocalReplicas;
        for (const n of numbers(90)) {
          const call = world.write(2, write(put(`{${b}}${n}`, 'x'.repeat(MiB / 2))));
          await world.until('the put', () => call.answers.length > 0);
        }
        await redis.run(['MSET', ...numbers(130).flatMap((n) => [`flag${n}`, 1])]);
        const visit = (condition: string): Promise<unknown> =>
          evaluate(`for n = 129, 0, -1 do
        if redis.call('exists', 'flag' .. n) ${condition} then redis.call('exists', '{${b}}' .. n) end
      end return 'done'`).catch(String);
        expect(await visit('== 0')).to.equal('done');
        expect(await visit('>= 0')).to.match(/41943040 bytes/);
      },
    );
});
