import { expectReplies } from '../support/expect-replies.js';
import { expectSameReplies } from '../support/random-commands.js';
import { isInstalled, RealRedis } from '../support/real-redis.js';

describe('Redis commands on strings', () => {
  it('SET supports conditions, and returns the previous value', () =>
    expectReplies([
      ['SET a 1 XX', null],
      ['SET a 1 NX GET', null],
      ['SET a 2 NX GET', '1'],
      ['SET a 3 XX GET', '1'],
      ['GET a', '3'],
      ['SET a 4 NX XX', '-ERR syntax error'],
      ['SET a 4 EX 0', "-ERR invalid expire time in 'set' command"],
    ]));

  it("SET keeps a key's expiry with KEEPTTL, and drops it otherwise", () =>
    expectReplies([
      ['SET a 1 EX 10', 'OK'],
      ['SET a 2 KEEPTTL', 'OK'],
      ['PTTL a', 10_000],
      ['APPEND a 3', 2],
      ['INCR a', 24],
      ['PTTL a', 10_000],
      ['SET a 2', 'OK'],
      ['PTTL a', -1],
      ['SET a 2 EXAT 1', 'OK'],
      ['EXISTS a', 0],
    ]));

  it('GETEX changes the expiry', () =>
    expectReplies([
      ['GETEX a EX 10', null],
      ['SET a 1', 'OK'],
      ['GETEX a PX 1500', '1'],
      ['PTTL a', 1500],
      ['GETEX a PERSIST', '1'],
      ['PTTL a', -1],
      ['GETEX a EX 1 PERSIST', '-ERR syntax error'],
    ]));

  it('increments 64-bit integers exactly', () =>
    expectReplies([
      ['SET a 9223372036854775806', 'OK'],
      ['INCR a', 2 ** 63],
      ['GET a', '9223372036854775807'],
      ['INCR a', '-ERR increment or decrement would overflow'],
      ['DECRBY b -9223372036854775808', '-ERR decrement would overflow'],
    ]));

  it('increments decimals without floating-point rounding errors', () =>
    expectReplies([
      ['INCRBYFLOAT a 0.1', '0.1'],
      ['INCRBYFLOAT a 0.2', '0.3'],
      ['INCRBYFLOAT a 22e-1', '2.5'],
      ['INCRBYFLOAT a -2.5', '0'],
      ['INCRBYFLOAT a x', '-ERR value is not a valid float'],
      ['INCRBYFLOAT a inf', '-ERR increment would produce NaN or Infinity'],
    ]));

  it('MSETNX sets all keys or none', () =>
    expectReplies([
      ['MSETNX a 1 b 2', 1],
      ['MSETNX b 3 c 4', 0],
      ['MGET a b c', ['1', '2', null]],
    ]));

  it('rejects strings that are not valid HyperLogLogs', () =>
    expectReplies([
      ['SET a x', 'OK'],
      ['PFADD a 1', '-WRONGTYPE Key is not a valid HyperLogLog string value.'],
      [`SET a HYLL\x01${'\0'.repeat(10)}\x80`, 'OK'],
      ['PFCOUNT a', '-INVALIDOBJ Corrupted HLL object detected'],
      [`SET a HYLL${'\0'.repeat(12)}${'\xff'.repeat(12_288)}`, 'OK'],
      ['PFCOUNT a', Number.MAX_SAFE_INTEGER],
    ]));

  it('rejects an oversized string before allocating it', () =>
    expectReplies([
      ['SETRANGE a 536870908 b', '-ERR string exceeds maximum allowed size (proto-max-bulk-len)'],
      ['EXISTS a', 0],
    ]));
});

describe('Redis commands on strings, compared with redis-server', () => {
  let real: RealRedis | undefined;

  before(async function () {
    if (!isInstalled) this.skip();
    real = await RealRedis.start();
  });

  after(() => {
    real?.close();
  });

  const integers = ['0', '1', '-1', '3', '-3', '17', '9223372036854775807', '-9223372036854775808'];
  const floats = ['0.1', '-.5', '3.', '1e3', '1e-20', '12345678901234567890', '1.5E+2', '+7'];
  const odd = ['', 'x', '1x', '-0', '01', '1e', '9223372036854775808', 'nan', 'inf', '1e5000'];

  it('gives the same replies', () =>
    expectSameReplies(real, {
      seed: 1,
      count: 3000,
      commands: [
        'SET key value setOption*',
        'SETEX key never value',
        'PSETEX key never value',
        'SETNX key value',
        'GETSET key value',
        'GETDEL key',
        'GETEX key getOption*',
        'GET key',
        'STRLEN key',
        'APPEND key value',
        'SETRANGE key place value',
        'GETRANGE key place place',
        'SUBSTR key place value',
        'INCR key',
        'DECR key',
        'INCRBY key value',
        'DECRBY key value',
        'INCRBYFLOAT key value',
        'MSET key value key value',
        'MSETNX key value key value',
        'MGET key key key',
        'EXPIRETIME key',
      ],
      words: {
        key: ['a', 'b', 'c'],
        value: [...integers, ...floats, ...odd],
        place: [...integers.slice(0, 6), ...odd],
        never: ['0', '-3', '9223372036854775807', ...odd],
        setOption: ['NX', 'xx', 'GET', 'KEEPTTL', 'moment', 'PERSIST'],
        getOption: ['PERSIST', 'moment', 'KEEPTTL'],
        moment: ['EXAT 5000000000', 'PXAT 5000000000000', 'PXAT 1', 'EX 0', 'PX x', 'EXAT'],
      },
    }));

  it('gives the same replies for bit operations', () =>
    expectSameReplies(real, {
      seed: 2,
      count: 3000,
      commands: [
        'SET key bytes',
        'DEL key',
        'SETBIT key place bit',
        'GETBIT key place',
        'BITCOUNT key',
        'BITCOUNT key place place unit*',
        'BITPOS key bit',
        'BITPOS key bit place',
        'BITPOS key bit place place unit*',
        'BITOP operation key key',
        'BITOP operation key key key key',
        'BITFIELD key field*',
        'BITFIELD key write write write',
        'BITFIELD_RO key field*',
        'GET key',
      ],
      words: {
        key: ['a', 'b', 'c'],
        bytes: ['', '\xff', '\xff\xff\xff', '\0\0\x10', 'abc', '\xff\xf0\0\0\0\0\0\0\0\0\0\0\x01'],
        place: ['0', '1', '2', '7', '8', '9', '23', '24', '100', '-1', '-2', '-9', '-100', 'x', ''],
        bit: ['0', '1', '0', '1', '0', '1', '2', '-1', 'x'],
        unit: ['BIT', 'byte', 'BIT', 'BYTE', 'x'],
        operation: ['AND', 'or', 'XOR', 'NOT', 'x'],
        field: ['GET type offset', 'write'],
        write: ['SET type offset number', 'INCRBY type offset number', 'OVERFLOW overflow'],
        type: ['u1', 'i1', 'u8', 'i8', 'i5', 'u63', 'i64', 'u13', 'i64', 'u8', 'u64', 'i65', 'x8'],
        offset: ['0', '1', '5', '8', '#0', '#1', '#3', '50', '-1', '#x'],
        number: [
          '0',
          '1',
          '-1',
          '127',
          '200',
          '-200',
          '9223372036854775807',
          '-9223372036854775808',
        ],
        overflow: ['WRAP', 'SAT', 'fail', 'SAT', 'FAIL', 'x'],
      },
    }));

  it('finds the same common subsequences', () =>
    expectSameReplies(real, {
      seed: 3,
      count: 1000,
      version: 3,
      commands: ['MSET key bytes key bytes', 'LCS key key option*'],
      words: {
        key: ['a', 'b', 'c'],
        bytes: ['', 'ohmytext', 'mynewtext', 'aaabbbaaabbb', 'abababababab', 'xmytyextz'],
        option: ['LEN', 'IDX', 'IDX', 'WITHMATCHLEN', 'MINMATCHLEN 2', 'MINMATCHLEN x', 'x'],
      },
    }));

  it('gives the same HyperLogLog estimates', () =>
    expectSameReplies(real, {
      seed: 4,
      count: 3000,
      commands: [
        'PFADD key element*',
        'PFADD many element element element element element element element element',
        'PFADD many element element element element element element element element',
        'PFCOUNT key',
        'PFCOUNT key many',
        'PFMERGE key key key',
        'SET key odd',
        'DEL key',
      ],
      words: {
        key: ['a', 'b', 'c'],
        element: Array.from({ length: 20_000 }, (_, at) => 'x'.repeat(at % 20) + String(at)),
        odd: ['x', 'HYLL'],
      },
    }));
});
