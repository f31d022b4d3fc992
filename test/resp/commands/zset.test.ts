import { expect } from 'chai';
import { expectReplies } from '../support/expect-replies.js';
import { MemoryRedis } from '../support/memory-redis.js';
import { expectSameReplies } from '../support/random-commands.js';
import { findServer, RealRedis } from '../support/real-redis.js';

/**
 * Arguments for random commands. Lexicographic ranges are used only on sets with equal scores, such
 * as `flat`.
 */
const words = {
  key: ['a', 'b', 'c'],
  any: ['key', 'key', 'key', 'key', 'flat', 'set', 'string', 'none'],
  member: ['m', 'n', 'o', 'p', 'q', 'M', 'mm'],
  score: ['0', '1', '2', '3', '-1', '1.5', '0.1', '1e3', '3.14159', '+inf', '-inf', '1e6', '-7e-9'],
  odd: ['x', 'nan', '1_0', '5x', '0b1', '--1'],
  given: ['score', 'score', 'score', 'score', 'score', 'score', 'score', 'odd', '1e999'],
  pair: ['given member'],
  flag: ['NX', 'xx', 'GT', 'lt', 'CH', 'INCR'],
  end: ['score', '(1', '(2', '(-inf', 'score', 'odd', '(x'],
  lexEnd: ['-', '+', '[m', '(m', '[n', '(q', '[M', '(', 'm', '', '+x'],
  place: ['0', '1', '2', '-1', '-2', '5', '-9', '100', '-100', '9223372036854775808', 'odd'],
  limit: ['LIMIT place place'],
  order: ['REV', 'BYSCORE', 'BYLEX', 'limit', 'WITHSCORES', 'WITHSCORES', 'odd'],
  rangeOption: ['WITHSCORES', 'limit', 'withscores', 'REV'],
  keys: ['1 any', '2 any any', '2 any any', '3 any any any', '0 any', '5 any', 'x any', '-1 any'],
  weight: ['1', '2', '3', '0.1', 'inf', 'odd', '1e999'],
  combination: [
    'WEIGHTS weight',
    'WEIGHTS weight weight',
    'AGGREGATE how',
    'WITHSCORES',
    'LIMIT place',
  ],
  how: ['SUM', 'min', 'MAX', 'x'],
  popEnd: ['MIN', 'max', 'x'],
  count: ['COUNT place', 'COUNT place', 'x', 'COUNT'],
};

const commands = [
  'SADD set member',
  'SET string x',
  'ZADD key pair',
  'ZADD key pair pair pair',
  'ZADD key flag* pair pair*',
  'ZADD flat 0 member 0 member',
  'ZADD key flag* pair member*',
  'ZINCRBY key given member',
  'ZREM any member member*',
  'ZSCORE any member',
  'ZMSCORE any member member*',
  'ZCARD any',
  'ZRANK any member',
  'ZRANK any member WITHSCORE',
  'ZREVRANK any member withscore member*',
  'ZRANK any member member',
  'ZREVRANK any member',
  'ZPOPMIN any place*',
  'ZPOPMAX key place',
  'ZMPOP keys popEnd count*',
  'ZCOUNT any end end',
  'ZLEXCOUNT flat lexEnd lexEnd',
  'ZRANGE any place place order*',
  'ZRANGE any end end BYSCORE order*',
  'ZRANGE flat lexEnd lexEnd BYLEX order*',
  'ZRANGESTORE key any place place order*',
  'ZRANGESTORE key any end end BYSCORE order*',
  'ZREVRANGE any place place rangeOption*',
  'ZRANGEBYSCORE any end end rangeOption*',
  'ZREVRANGEBYSCORE any end end rangeOption*',
  'ZRANGEBYLEX flat lexEnd lexEnd rangeOption*',
  'ZREVRANGEBYLEX flat lexEnd lexEnd rangeOption*',
  'ZREMRANGEBYRANK key place place',
  'ZREMRANGEBYSCORE key end end',
  'ZREMRANGEBYLEX flat lexEnd lexEnd',
  'ZUNION keys combination*',
  'ZINTER keys combination*',
  'ZDIFF keys combination*',
  'ZINTERCARD keys combination*',
  'ZUNIONSTORE key keys combination*',
  'ZINTERSTORE key keys combination*',
  'ZDIFFSTORE key keys combination*',
  'ZSCAN any 0',
];

describe('Redis commands on sorted sets', () => {
  it('support BYLEX ranges over members with different scores, if score order equals lexicographic order', () =>
    expectReplies([
      ['ZADD z 1 a 2 b 3 c 4 d', 4],
      ['ZRANGE z [b [c BYLEX', ['b', 'c']],
      ['ZRANGE z (d (a BYLEX REV', ['c', 'b']],
      ['ZRANGE z - + BYLEX LIMIT 1 2', ['b', 'c']],
      ['ZLEXCOUNT z (a +', 3],
      ['ZRANGE z [x [y BYLEX', []],
      ['ZREMRANGEBYLEX z - (c', 2],
    ]));

  it('ZADD supports conditions, and counts the changed members', () =>
    expectReplies([
      ['ZADD z 1 a 2 b', 2],
      ['ZADD z NX 5 a 3 c', 1],
      ['ZADD z XX CH 4 a 4 d', 1],
      ['ZADD z GT CH 3 a 5 b', 1],
      ['ZADD z LT CH 3 a 9 c', 1],
      ['ZRANGE z 0 -1 WITHSCORES', ['a', '3', 'c', '3', 'b', '5']],
      ['ZADD z INCR 1.5 a', '4.5'],
      ['ZADD z NX INCR 1.5 a', null],
      ['ZADD z NX GT 1 a', '-ERR GT, LT, and/or NX options at the same time are not compatible'],
      ['ZADD z INCR 1 a 2 b', '-ERR INCR option supports a single increment-element pair'],
    ]));

  it('an invalid command changes nothing', () =>
    expectReplies([
      ['ZADD z 1 a x b', '-ERR value is not a valid float'],
      ['ZCARD z', 0],
      ['ZADD z inf a', 1],
      ['ZINCRBY z -inf a', '-ERR resulting score is not a number (NaN)'],
      ['ZUNIONSTORE z 1 y WEIGHTS x', '-ERR weight value is not a float'],
      ['ZSCORE z a', 'inf'],
    ]));

  it('orders members by score, then lexicographically', () =>
    expectReplies([
      ['ZADD z 1 b 1 B 1 ba 0 c -inf d', 5],
      ['ZRANGE z 0 -1', ['d', 'c', 'B', 'b', 'ba']],
      ['ZRANK z b', 3],
      ['ZREVRANK z b', 1],
      ['ZRANK z absent WITHSCORE', null],
      ['ZREVRANGE z 1 2', ['b', 'B']],
    ]));

  it('finds score ranges and lexicographic ranges', () =>
    expectReplies([
      ['ZADD z 1 a 2 b 3 c 4 d', 4],
      ['ZRANGEBYSCORE z (1 3', ['b', 'c']],
      ['ZRANGE z +inf (1 BYSCORE REV LIMIT 1 1 WITHSCORES', ['c', '3']],
      ['ZCOUNT z 2 (4', 2],
      ['ZADD same 0 a 0 b 0 c 0 d', 4],
      ['ZRANGEBYLEX same [b (d', ['b', 'c']],
      ['ZREVRANGEBYLEX same + (b LIMIT 0 1', ['d']],
      ['ZREMRANGEBYLEX same - (c', 2],
      ['ZRANGESTORE z same 0 -1', 2],
      ['ZRANGE z 0 -1', ['c', 'd']],
    ]));

  it('computes combinations of several sorted sets, such as unions and intersections', () =>
    expectReplies([
      ['ZADD x 1 a 2 b', 2],
      ['ZADD y 10 b 20 c', 2],
      ['ZUNION 2 x y WITHSCORES', ['a', '1', 'b', '12', 'c', '20']],
      ['ZINTER 2 x y WEIGHTS 10 1 AGGREGATE MAX WITHSCORES', ['b', '20']],
      ['ZDIFF 2 x y', ['a']],
      ['ZINTERCARD 2 x x LIMIT 1', 1],
      ['ZINTERSTORE x 2 x none', 0],
      ['ZCARD x', 0],
    ]));

  it('ZMPOP pops from the first non-empty sorted set', () =>
    expectReplies([
      ['ZADD y 1 a 2 b 3 c', 3],
      [
        'ZMPOP 2 x y MAX COUNT 2',
        [
          'y',
          [
            ['c', '3'],
            ['b', '2'],
          ],
        ],
      ],
      ['ZPOPMIN y', ['a', '1']],
      ['ZMPOP 2 x y MIN', null],
    ]));

  it('ZRANDMEMBER picks distinct members, or allows repeats', async () => {
    const redis = new MemoryRedis();
    await redis.ask('ZADD z 1 a 2 b 3 c 4 d');
    const different = await redis.ask('ZRANDMEMBER z 3');
    expect(new Set(different as string[])).to.have.property('size', 3);
    expect(await redis.ask('ZRANDMEMBER z 9')).to.have.members(['a', 'b', 'c', 'd']);
    const any = await redis.ask('ZRANDMEMBER z -50 WITHSCORES');
    expect(any)
      .to.have.length(100)
      .and.to.include.members(['a', '1', 'b', '2', 'c', '3', 'd', '4']);
    expect(['a', 'b', 'c', 'd']).to.include(await redis.ask('ZRANDMEMBER z'));
  });

  it('ZSCAN returns each member of a large set once', async () => {
    const redis = new MemoryRedis(true);
    const pairs = Array.from({ length: 100 }, (_, n) => `${n / 2} member${n}`);
    await redis.ask(`ZADD z ${pairs.join(' ')}`);
    const found: string[] = [];
    let cursor = '0';
    do {
      const [next, members] = (await redis.ask(`ZSCAN z ${cursor} COUNT 7`)) as [string, string[]];
      expect(members.length).to.be.at.most(14);
      for (let at = 0; at < members.length; at += 2)
        found.push(`${members[at + 1] ?? ''} ${members[at] ?? ''}`);
      cursor = next;
    } while (cursor !== '0');
    expect(found).to.have.length(100).and.to.have.members(pairs);
  });

  describe('give the same bytes as redis-server of conda-forge', () => {
    let real: RealRedis | undefined;

    before(async function () {
      const program = findServer('redis-8');
      if (program === undefined) this.skip();
      real = await RealRedis.start([], program);
    });

    after(() => {
      real?.close();
    });

    for (const version of [2, 3] as const)
      it(`in RESP${version}`, () =>
        expectSameReplies(real, { seed: version, count: 1500, version, commands, words }));
  });
});
