import { expect } from 'chai';
import { expectReplies } from '../support/expect-replies.js';
import { MemoryRedis } from '../support/memory-redis.js';
import { expectSameReplies } from '../support/random-commands.js';
import { isInstalled, RealRedis } from '../support/real-redis.js';

const wrongType = '-WRONGTYPE Operation against a key holding the wrong kind of value';

describe('Redis commands on sets', () => {
  it('add, remove and look up members', async () => {
    await expectReplies([
      ['SADD s a b a', 2],
      ['SADD s b c', 1],
      ['SCARD s', 3],
      ['SISMEMBER s b', 1],
      ['SISMEMBER s x', 0],
      ['SMISMEMBER s x a', [0, 1]],
      ['SMEMBERS s', ['a', 'b', 'c']],
      ['SREM s x b b', 1],
      ['SMEMBERS s', ['a', 'c']],
    ]);
  });

  it('treat a missing key as an empty set, and delete a set that becomes empty', async () => {
    await expectReplies([
      ['SMEMBERS s', []],
      ['SCARD s', 0],
      ['SREM s a', 0],
      ['SPOP s', null],
      ['SPOP s 2', []],
      ['SRANDMEMBER s', null],
      ['SRANDMEMBER s -2', []],
      ['SADD s a', 1],
      ['SREM s a', 1],
      // The deleted key can be reused for another type.
      ['HSET s field value', 1],
    ]);
  });

  it('move a member, and change nothing if the move is impossible', async () => {
    await expectReplies([
      ['SADD from{t} a b', 2],
      ['SMOVE from{t} to{t} a', 1],
      ['SMOVE from{t} to{t} a', 0],
      ['SMOVE none{t} to{t} a', 0],
      ['SMOVE from{t} from{t} b', 1],
      ['HSET hash{t} field value', 1],
      ['SMOVE from{t} hash{t} b', wrongType],
      ['SMOVE hash{t} from{t} b', wrongType],
      ['SMEMBERS from{t}', ['b']],
      ['SMEMBERS to{t}', ['a']],
    ]);
  });

  it('compute unions, intersections and differences', async () => {
    await expectReplies([
      ['SADD one{t} a b c d', 4],
      ['SADD two{t} b c x', 3],
      ['SADD three{t} c', 1],
      ['SINTER one{t} two{t}', ['b', 'c']],
      ['SINTER one{t} two{t} three{t}', ['c']],
      ['SINTER one{t} none{t}', []],
      ['SINTERCARD 2 one{t} two{t}', 2],
      ['SINTERCARD 2 one{t} two{t} LIMIT 1', 1],
      ['SINTERCARD 2 one{t} two{t} LIMIT 0', 2],
      ['SUNION three{t} two{t} none{t}', ['c', 'b', 'x']],
      ['SDIFF one{t} two{t} none{t}', ['a', 'd']],
      ['SDIFF one{t} one{t}', []],
    ]);
  });

  it('store a combined set, overwriting a destination of any type', async () => {
    await expectReplies([
      ['SADD one{t} a b', 2],
      ['SADD two{t} b c', 2],
      ['HSET to{t} field value', 1],
      ['SINTERSTORE to{t} one{t} two{t}', 1],
      ['SMEMBERS to{t}', ['b']],
      ['SUNIONSTORE one{t} one{t} two{t}', 3],
      ['SMEMBERS one{t}', ['a', 'b', 'c']],
      ['SDIFFSTORE to{t} two{t} one{t}', 0],
      // The key is free for another type.
      ['HSET to{t} field value', 1],
      ['SUNIONSTORE one{t} to{t}', wrongType],
      ['SCARD one{t}', 3],
    ]);
  });

  it('reject invalid numbers and options', async () => {
    const [noKeys, tooMany, negative] = [
      '-ERR numkeys should be greater than 0',
      "-ERR Number of keys can't be greater than number of args",
      "-ERR LIMIT can't be negative",
    ];
    await expectReplies([
      ['SINTERCARD 0 s', noKeys],
      ['SINTERCARD a s', noKeys],
      ['SINTERCARD 2 s', tooMany],
      ['SINTERCARD 1 s LIMIT', '-ERR syntax error'],
      ['SINTERCARD 1 s MAX 1', '-ERR syntax error'],
      ['SINTERCARD 1 s LIMIT -1', negative],
      ['SINTERCARD 1 s LIMIT a', negative],
      ['SPOP s -1', '-ERR value is out of range, must be positive'],
      ['SPOP s 1 2', '-ERR syntax error'],
      ['SRANDMEMBER s a', '-ERR value is not an integer or out of range'],
      ['SRANDMEMBER s 1 2', '-ERR syntax error'],
    ]);
  });

  it('pick and pop random members', async () => {
    const redis = new MemoryRedis();
    await redis.ask('SADD s a b c d e');
    expect(await redis.ask('SRANDMEMBER s -20')).to.have.length(20);
    expect(await redis.ask('SRANDMEMBER s 20')).to.have.members(['a', 'b', 'c', 'd', 'e']);
    const [first, others] = [await redis.ask('SPOP s'), await redis.ask('SPOP s 2')];
    const left = await redis.ask('SMEMBERS s');
    expect(left).to.have.length(2);
    expect([first, others, left].flat()).to.have.members(['a', 'b', 'c', 'd', 'e']);
    expect(await redis.ask('SPOP s 9')).to.have.members(left as string[]);
    expect(await redis.ask('SCARD s')).to.equal(0);
  });

  it('scan all members in one page, with a pattern', async () => {
    await expectReplies([
      ['SADD s a1 b a2', 3],
      ['SSCAN s 0 COUNT 1', ['0', ['a1', 'b', 'a2']]],
      ['SSCAN s 0 MATCH a?', ['0', ['a1', 'a2']]],
    ]);
  });
});

describe('commands on sets, compared with redis-server', () => {
  let real: RealRedis | undefined;

  before(async function () {
    if (!isInstalled) this.skip();
    real = await RealRedis.start();
  });

  after(() => {
    real?.close();
  });

  for (const version of [2, 3] as const)
    it(`give the same replies in RESP${version}`, () =>
      expectSameReplies(real, {
        seed: version,
        count: 1500,
        version,
        commands: [
          'SADD set member member*',
          'SADD set member member member member',
          'SREM key member member*',
          'SISMEMBER key member',
          'SMISMEMBER key member member*',
          'SMEMBERS key',
          'SCARD key',
          'SMOVE key key member',
          'DEL key',
          // The result is deterministic if the set has one member or the count covers all members.
          'SADD single x',
          'SPOP single',
          'SRANDMEMBER single count*',
          'SPOP key count',
          'SRANDMEMBER key count count*',
          'SINTER key key*',
          'SUNION key key*',
          'SDIFF key key*',
          'SINTERSTORE set key key*',
          'SUNIONSTORE set key key*',
          'SDIFFSTORE key key key*',
          'SINTERCARD numkeys key key* limit*',
          'SSCAN key cursor scanOption*',
          'HSET hash f v',
        ],
        words: {
          set: ['a', 'b', 'c'],
          single: ['s'],
          hash: ['h'],
          key: ['set', 'set', 'set', 'none', 'hash'],
          member: ['', '1', '2', '-3', '007', 'x', 'y', 'z'],
          count: ['0', '100', 'x', '', '9223372036854775808'],
          numkeys: ['1', '1', '2', '2', '3', '0', '-1', 'x'],
          limit: ['LIMIT 1', 'limit 0', 'LIMIT 100', 'LIMIT -1', 'LIMIT x', 'LIMIT', 'x'],
          cursor: ['0', '0', '0', '', 'x', '1 '],
          scanOption: ['COUNT 100', 'COUNT 0', 'COUNT x', 'match x', 'MATCH [1-9]*', 'TYPE set'],
        },
        unordered: ['SMEMBERS', 'SINTER', 'SUNION', 'SDIFF', 'SSCAN', 'SPOP', 'SRANDMEMBER'],
      }));
});
