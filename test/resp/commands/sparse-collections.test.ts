import { expect } from 'chai';
import { encodeReply } from '../../../src/resp/protocol/reply.js';
import { Call } from '../../../src/shard/base/call.js';
import { ServedShard } from '../../shard/support/served-shard.js';
import { keyOn, World } from '../../shard/transactions/world.js';
import { itWithAllCases } from '../../support/cases.js';
import { parse, type RedisValue } from '../../support/redis-client.js';
import { WorldRedis } from '../support/world-redis.js';
import { buildTestJob } from '../support/test-job.js';

const listNumbers = (from: number, to: number): string[] =>
  Array.from({ length: to - from }, (_, n) => String(from + n));
const double = (words: readonly string[]): string[] => words.flatMap((word) => [word, word]);

describe('a collection with one record per element', function () {
  this.timeout(60_000);
  let served: ServedShard;
  beforeEach(() => {
    served = ServedShard.leading();
  });

  /** Executes the commands as one transaction, and returns the last reply. */
  async function run(...lines: readonly (readonly string[])[]): Promise<RedisValue | undefined> {
    const commands = lines.map((words) => words.map((word) => Buffer.from(word)));
    const { job } = buildTestJob({ commands, version: 2 });
    const [replies] = await Promise.all([served.shard.execute(job, new Call()), served.settle()]);
    return replies.map((each) => parse(encodeReply(each, 2).toString('latin1'), 0)?.value).at(-1);
  }

  /** Returns the collection id of the key `k`, or "packed". */
  async function findLayout(): Promise<string> {
    const key = Buffer.from('k');
    const { job } = buildTestJob({ commands: [[Buffer.from('DEL'), key]], version: 2 });
    let layout = 'absent';
    const execute: typeof job.execute = (keyspace) => {
      const value = keyspace.get(key);
      if (value !== undefined && !Buffer.isBuffer(value))
        layout = value.stored?.collectionId.toString('hex') ?? 'packed';
      return Promise.resolve([]);
    };
    await Promise.all([served.shard.execute({ ...job, execute }, new Call()), served.settle()]);
    return layout;
  }

  for (const [add, remove, scan, list, toWords] of [
    ['SADD', 'SREM', 'SSCAN', 'SMEMBERS k', (words: string[]) => words],
    ['HSET', 'HDEL', 'HSCAN', 'HGETALL k', double],
    ['ZADD', 'ZREM', 'ZSCAN', 'ZRANGE k 0 -1 WITHSCORES', double],
  ] as const) {
    it(`stays packed at 3 KB while ${add} writes most elements, but not once ${remove} changes one`, async () => {
      const names = listNumbers(0, 30).map((name) => name.padStart(add === 'HSET' ? 50 : 100, '0'));
      await run([add, 'k', ...toWords(names)]);
      await run(['RENAME', 'k', '{k}other']);
      await run(['RENAME', '{k}other', 'k'], ['EXPIRE', 'k', '1000']);
      expect(await findLayout()).to.equal('packed');
      await run([remove, 'k', ...names.splice(0, 1)]);
      expect(await findLayout()).to.match(/^[\da-f]+$/);
      expect(await run(list.split(' '))).to.include.members(names);
    });

    it(`returns cursor 0 with the last element of ${scan}`, async () => {
      const words = toWords(listNumbers(0, 600));
      await run([add, 'k', ...words]);
      const readPage = async (cursor: string, count: string): Promise<[string, string[]]> =>
        (await run([scan, 'k', cursor, 'COUNT', count])) as [string, string[]];
      const [cursor, first] = await readPage('0', '300');
      const [end, second] = await readPage(cursor, '300');
      expect([first.length, end]).to.deep.equal([words.length / 2, '0']);
      expect([...first, ...second].sort()).to.deep.equal(words.sort());
      expect(await readPage('0', '1000')).to.deep.equal(['0', [...first, ...second]]);
    });

    for (const left of [60, 140])
      it(`is rewritten once ${remove} has left only ${left} elements`, async () => {
        await run([add, 'k', ...toWords(listNumbers(0, 1400))], ['EXPIRE', 'k', '1000']);
        const original = await findLayout();
        await run([remove, 'k', ...listNumbers(300, 1400)]);
        expect(await findLayout()).to.equal(original);
        await run([remove, 'k', ...listNumbers(left, 300)], [add, 'k', ...toWords(['-1'])]);
        const rewritten = await findLayout();
        expect(rewritten)
          .to.match(left === 60 ? /packed/ : /^[\da-f]+$/)
          .and.not.equal(original);
        await run([remove, 'k', String(left - 1)]);
        expect(await findLayout()).to.equal(rewritten);
        expect(await run(list.split(' '))).to.have.members(toWords(listNumbers(-1, left - 1)));
        expect(await run(['TTL', 'k'])).to.be.above(900);
      });
  }

  it('D235: is rewritten by a later command if the commit has no room', async () => {
    await run(['SADD', 'k', ...listNumbers(0, 1800)]);
    await run(['SREM', 'k', ...listNumbers(201, 1800)]);
    const original = await findLayout();
    expect(await run(['SREM', 'k', '200'], ['RPUSH', '{k}2', ...listNumbers(0, 9900)])).to.equal(
      9900,
    );
    expect(await findLayout()).to.equal(original);
    await run(['SREM', 'k', '199']);
    expect(await findLayout()).to.not.equal(original);
  });

  itWithAllCases('is rewritten by a transaction that another shard coordinates', async () => {
    const world = await World.start();
    try {
      const [redis, key] = [new WorldRedis(world), keyOn(2)];
      await redis.run(['ZADD', key, ...double(listNumbers(0, 700))]);
      await redis.run(`SET ${keyOn(1)} v`, `ZREMRANGEBYSCORE ${key} 3 inf`);
      expect(await redis.run(`ZRANGE ${key} 0 -1`, `OBJECT ENCODING ${key}`)).to.deep.equal([
        ['0', '1', '2'],
        'listpack',
      ]);
    } finally {
      await world.close();
    }
  });
});
