import { expect } from 'chai';
import { TransactionKeyspace } from '../../../src/shard/values/keyspace.js';
import { ListValue } from '../../../src/shard/values/list-value.js';
import { StoredCollection } from '../../shard/values/stored-collection.js';
import type { RedisValue } from '../../support/redis-client.js';
import { expectReplies } from '../support/expect-replies.js';
import { expectSameReplies } from '../support/random-commands.js';
import { isInstalled, RealRedis } from '../support/real-redis.js';
import { buildTestJob } from '../support/test-job.js';

/** Scenarios of commands and expected replies. Each runs in order on one keyspace. */
const stories: Readonly<
  Record<string, readonly (readonly [command: string, reply: RedisValue])[]>
> = {
  'are pushed and popped at both ends': [
    ['RPUSH l a b c', 3],
    ['LPUSH l x y', 5],
    ['LRANGE l 0 -1', ['y', 'x', 'a', 'b', 'c']],
    ['LPOP l', 'y'],
    ['RPOP l 2', ['c', 'b']],
    ['LLEN l', 2],
    ['LPOP l 10', ['x', 'a']],
    ['LLEN l', 0],
    ['LPOP l', null],
    ['LPOP l 2', null],
    ['RPOP l 0', null],
  ],
  'are pushed to only where they exist with LPUSHX and RPUSHX': [
    ['LPUSHX l a', 0],
    ['RPUSHX l a', 0],
    ['RPUSH l a', 1],
    ['LPUSHX l b c', 3],
    ['RPUSHX l d', 4],
    ['LRANGE l 0 -1', ['c', 'b', 'a', 'd']],
  ],
  'are read by place, also from the end': [
    ['RPUSH l a b c d', 4],
    ['LINDEX l 1', 'b'],
    ['LINDEX l -1', 'd'],
    ['LINDEX l 4', null],
    ['LINDEX l -5', null],
    ['LRANGE l -100 1', ['a', 'b']],
    ['LRANGE l 2 100', ['c', 'd']],
    ['LRANGE l 3 1', []],
    ['LRANGE none 0 -1', []],
  ],
  'are changed by place': [
    ['RPUSH l a b c d', 4],
    ['LSET l -1 z', 'OK'],
    ['LSET l 4 z', '-ERR index out of range'],
    ['LSET none 0 z', '-ERR no such key'],
    ['LINSERT l BEFORE b 1', 5],
    ['LINSERT l after b 2', 6],
    ['LINSERT l AFTER none 3', -1],
    ['LINSERT none AFTER b 3', 0],
    ['LRANGE l 0 -1', ['a', '1', 'b', '2', 'c', 'z']],
    ['LTRIM l 1 -2', 'OK'],
    ['LRANGE l 0 -1', ['1', 'b', '2', 'c']],
    ['LTRIM l 5 9', 'OK'],
    ['LLEN l', 0],
  ],
  'lose the elements that LREM names, from either end': [
    ['RPUSH l x a x b x c x', 7],
    ['LREM l 1 x', 1],
    ['LRANGE l 0 -1', ['a', 'x', 'b', 'x', 'c', 'x']],
    ['LREM l -2 x', 2],
    ['LRANGE l 0 -1', ['a', 'x', 'b', 'c']],
    ['LREM l 0 none', 0],
    ['LREM l 0 x', 1],
    ['LRANGE l 0 -1', ['a', 'b', 'c']],
  ],
  'are searched with LPOS': [
    ['RPUSH l a b c 1 2 3 c c', 8],
    ['LPOS l c', 2],
    ['LPOS l c RANK 2', 6],
    ['LPOS l c RANK -1', 7],
    ['LPOS l c RANK -1 COUNT 2', [7, 6]],
    ['LPOS l c COUNT 0', [2, 6, 7]],
    ['LPOS l c COUNT 0 MAXLEN 7 RANK 2', [6]],
    ['LPOS l none', null],
    ['LPOS l none COUNT 1', []],
    ['LPOS none c COUNT 1', []],
  ],
  'give elements to each other': [
    ['RPUSH a 1 2 3', 3],
    ['LMOVE a b LEFT RIGHT', '1'],
    ['RPOPLPUSH a b', '3'],
    ['LRANGE b 0 -1', ['3', '1']],
    ['LMOVE b b LEFT RIGHT', '3'],
    ['LRANGE b 0 -1', ['1', '3']],
    ['LMOVE none b LEFT LEFT', null],
    ['RPOPLPUSH a a', '2'],
    ['LRANGE a 0 -1', ['2']],
    ['RPOPLPUSH a b', '2'],
    ['LLEN a', 0],
  ],
  'keep their expiry while they have elements': [
    ['RPUSH l a', 1],
    ['PEXPIRE l 1000', 1],
    ['LMOVE l l LEFT RIGHT', 'a'],
    ['RPUSH l b', 2],
    ['PTTL l', 1000],
    ['LPOP l 2', ['a', 'b']],
    ['RPUSH l c', 1],
    ['PTTL l', -1],
  ],
  'give elements of the first one that there is to LMPOP': [
    ['RPUSH b 1 2 3', 3],
    ['LMPOP 2 a b LEFT', ['b', ['1']]],
    ['LMPOP 2 a b RIGHT COUNT 9', ['b', ['3', '2']]],
    ['LMPOP 2 a b RIGHT', null],
    ['LMPOP 3 a b RIGHT', '-ERR syntax error'],
    ['LMPOP 0 a RIGHT', '-ERR numkeys should be greater than 0'],
  ],
};

describe('Redis commands on lists', () => {
  for (const [title, steps] of Object.entries(stories)) it(title, () => expectReplies(steps));

  it('write at most 10 storage records for a small change to a list of 3,000 elements', async () => {
    const list = new StoredCollection(ListValue);
    const elements = Array.from({ length: 3000 }, (_, at) => Buffer.from(String(at)));
    await list.value.splice(0, 0, elements);
    await list.store();
    for (const [line, records] of [
      ['LPUSH l x x', 2],
      ['RPUSH l x', 1],
      ['LREM l 0 x', 3],
      ['LREM l -1 2990', 10],
      ['LINSERT l AFTER 4 x', 6],
      ['LSET l 1500 x', 1],
      ['LTRIM l 2 -4', 5],
      ['LMOVE l l LEFT RIGHT', 2],
      ['RPOP l 7', 7],
      ['LTRIM l 1 0', 0],
    ] as const) {
      const command = line.split(' ').map((word) => Buffer.from(word));
      const { job: work } = buildTestJob({ commands: [command], version: 2 });
      const found = [[Buffer.from('l'), { value: list.value, expiresAtMs: 0 }]] as const;
      await work.execute(new TransactionKeyspace({ nowMs: 1, random: () => 0, found }));
      expect(await list.store(), line).to.equal(records);
    }
    expect(list.value.size).to.equal(0);
  });
});

describe('Redis commands on lists, compared with redis-server', () => {
  let real: RealRedis | undefined;
  before(async function () {
    if (!isInstalled) this.skip();
    real = await RealRedis.start();
  });
  after(() => {
    real?.close();
  });

  const commands = `LPUSH key element element*, RPUSH key element element*, RPUSH key element element*,
    LPUSHX key element*, RPUSHX key element element*, LPOP key, RPOP key, LPOP key number*, RPOP key number,
    LLEN key, LINDEX key number, LSET key number element, LRANGE key number number, LRANGE key 0 -1,
    LTRIM key number number, LINSERT key side element element, LREM key number element,
    LPOS key element position*, LMOVE key key end end, RPOPLPUSH key key, LMPOP 1 key end,
    LMPOP 2 key key end option*, LMPOP number key key* end option*, SET {t}c text, DEL {t}c, DEL {t}c`;
  const words = {
    key: ['{t}a', '{t}b', '{t}c', '{t}none'],
    element: ['a', 'a', 'b', 'b', 'c', '', '17', '-1', 'x'.repeat(200)],
    number: ['-9223372036854775808', 'rank', 'rank', 'rank', 'rank', 'rank', 'rank'],
    // Redis 7.0 mishandles the minimum 64-bit rank, whose negation overflows.
    rank: '0 1 2 3 -1 -2 -3 7 -9 1000 9223372036854775807 9223372036854775808 1.5 x +1 01 -0'
      .split(' ')
      .concat(''),
    side: ['BEFORE', 'after', 'AFTER', 'between'],
    end: ['LEFT', 'right', 'RIGHT', 'left', 'top'],
    position: ['RANK rank', 'COUNT number', 'maxlen number', 'RANK 2', 'COUNT 0', 'RANK', 'x 1'],
    option: ['COUNT number', 'count 2', 'COUNT'],
  };
  for (const version of [2, 3] as const)
    it(`gives the same replies in RESP${version}`, () =>
      expectSameReplies(real, {
        seed: version,
        count: 3000,
        version,
        commands: commands.split(/,\s+/),
        words,
      }));
});
