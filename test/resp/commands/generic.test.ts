import { expectReplies } from '../support/expect-replies.js';
import { expectSameReplies } from '../support/random-commands.js';
import { isInstalled, RealRedis } from '../support/real-redis.js';

describe('Redis commands on keys of any type', () => {
  it('EXPIRE is relative to the current time, and deletes the key if the expiry is in the past', () =>
    expectReplies([
      ['EXPIRE a 10', 0],
      ['SET a 1', 'OK'],
      ['EXPIRE a 10', 1],
      ['PTTL a', 10_000],
      ['PEXPIRE a 1600', 1],
      ['TTL a', 2],
      ['PERSIST a', 1],
      ['PERSIST a', 0],
      ['TTL a', -1],
      ['EXPIREAT a 0', 1],
      ['TTL a', -2],
    ]));

  it('EXPIRE respects the conditions NX, XX, GT and LT', () =>
    expectReplies([
      ['SET a 1', 'OK'],
      ['EXPIRE a 10 XX', 0],
      ['EXPIRE a 10 GT', 0],
      ['EXPIRE a 10 NX', 1],
      ['EXPIRE a 20 LT', 0],
      ['EXPIRE a 20 GT XX', 1],
      ['TTL a', 20],
      ['EXPIRE a 5 NX GT', '-ERR NX and XX, GT or LT options at the same time are not compatible'],
    ]));

  it('RENAME and COPY preserve the expiry', () =>
    expectReplies([
      ['RENAME a b', '-ERR no such key'],
      ['SET a 1 EX 10', 'OK'],
      ['RENAME a b', 'OK'],
      ['COPY b c', 1],
      ['COPY b c', 0],
      ['RENAMENX b c', 0],
      ['EXISTS a b c c', 3],
      ['TTL b', 10],
      ['TTL c', 10],
      ['DEL a b c c', 2],
    ]));

  it('COPY of a collection creates a copy that is independent of the original', () =>
    expectReplies([
      ['RPUSH a 1', 1],
      ['COPY a b', 1],
      ['RPUSH b 2', 2],
      ['LRANGE a 0 -1', ['1']],
      ['LRANGE b 0 -1', ['1', '2']],
    ]));

  it('SORT accepts BY nosort and GET #', () =>
    expectReplies([
      ['RPUSH a 2 1', 2],
      ['SORT a BY nosort GET #', ['2', '1']],
      ['SADD b y 10 x 9', 4],
      ['SORT b', "-ERR One or more scores can't be converted into double"],
      ['SORT b BY nosort STORE c', 4],
      ['LRANGE c 0 -1', ['10', '9', 'x', 'y']],
    ]));
});

describe('Redis commands on keys of any type, compared with redis-server', () => {
  let real: RealRedis | undefined;

  before(async function () {
    if (!isInstalled) this.skip();
    real = await RealRedis.start();
  });

  after(() => {
    real?.close();
  });

  it('gives the same replies', () =>
    expectSameReplies(real, {
      seed: 1,
      count: 3000,
      commands: [
        'SET key number',
        'expireAt',
        'expireAt',
        'EXPIRE key past condition*',
        'PEXPIRE key past condition*',
        'PERSIST key',
        'EXPIRETIME key',
        'PEXPIRETIME key',
        'TYPE key',
        'EXISTS key key',
        'TOUCH key key',
        'DEL key key',
        'UNLINK key',
        'RENAME key key',
        'RENAMENX key key',
        'COPY key key copyOption*',
      ],
      words: {
        key: ['a', 'b', 'c'],
        number: ['0', '1', '-1', '4999999999', '5000000000', '', 'x', '9223372036854775807'],
        past: ['0', '-1', '-9223372036854775808', '9223372036854775807', '', 'x'],
        expireAt: [
          'EXPIREAT key second condition*',
          'PEXPIREAT key millisecond condition*',
          'EXPIREAT key past condition*',
        ],
        second: ['5000000001', '5000000002', '5000000003'],
        millisecond: ['5000000001499', '5000000001500', '5000000003000'],
        condition: ['NX', 'XX', 'GT', 'lt', 'GT', 'LT', 'no'],
        copyOption: ['REPLACE', 'REPLACE', 'DB 0', 'DB', 'DB x'],
      },
    }));

  it('gives the same replies for collections', () =>
    expectSameReplies(real, {
      seed: 2,
      count: 3000,
      commands: [
        'RPUSH key element element',
        'LPUSH key number number',
        'ZADD key number element',
        'LRANGE key 0 -1',
        'SET key element',
        'SORT key sortOption*',
        'SORT key ALPHA sortOption*',
        'SORT_RO key sortOption*',
        'SORT key STORE key sortOption*',
        'RENAME key key',
        'COPY key key REPLACE',
        'DEL key',
        'TYPE key',
        // SORT changes the encoding of a sorted set, so only that of strings is compared.
        'SET text element',
        'OBJECT ENCODING text',
        'OBJECT odd*',
      ],
      words: {
        key: ['a', 'b', 'c', 'd'],
        number: ['1', '2', '10', '-3', '2.5', '1e1', 'inf'],
        element: ['number', 'number', 'number', 'number', 'number', 'x', '', 'x'.repeat(65)],
        sortOption: ['ASC', 'desc', 'LIMIT place place', 'BY nosort', 'GET #', 'ALPHA', 'odd'],
        place: ['0', '1', '2', '-1', '100', '3', '2', '1', 'x'],
        odd: ['x', 'LIMIT 1', 'STORE', 'ENCODING'],
      },
    }));
});
