import { expect } from 'chai';
import { expectReplies } from '../support/expect-replies.js';
import { MemoryRedis } from '../support/memory-redis.js';
import { expectSameReplies } from '../support/random-commands.js';
import { isInstalled, RealRedis } from '../support/real-redis.js';

describe('Redis commands on hashes', () => {
  it('set fields, and read them', async () => {
    await expectReplies([
      ['HSET h a 1 b 2', 2],
      ['HSET h a 3 c 4', 1],
      ['HMSET h c 5', 'OK'],
      ['HSETNX h a 9', 0],
      ['HSETNX h d 6', 1],
      ['HGET h a', '3'],
      ['HGET h x', null],
      ['HMGET h b x c', ['2', null, '5']],
      ['HGETALL h', ['a', '3', 'b', '2', 'c', '5', 'd', '6']],
      ['HKEYS h', ['a', 'b', 'c', 'd']],
      ['HVALS h', ['3', '2', '5', '6']],
      ['HLEN h', 4],
      ['HSTRLEN h b', 1],
      ['HSTRLEN h x', 0],
      ['HEXISTS h b', 1],
      ['HEXISTS h x', 0],
      ['HDEL h a x a d', 2],
      ['HGETALL h', ['b', '2', 'c', '5']],
    ]);
  });

  it('treat a missing key as an empty hash, and delete a hash that becomes empty', async () => {
    await expectReplies([
      ['HGET h a', null],
      ['HMGET h a b', [null, null]],
      ['HGETALL h', []],
      ['HLEN h', 0],
      ['HDEL h a', 0],
      ['HRANDFIELD h', null],
      ['HRANDFIELD h -3 WITHVALUES', []],
      ['HSCAN h 0', ['0', []]],
      ['HSET h a 1', 1],
      ['HDEL h a', 1],
      // The deleted key can be reused for another type.
      ['SADD h member', 1],
    ]);
  });

  it('increment 64-bit integers', async () => {
    await expectReplies([
      ['HINCRBY h n 5', 5],
      ['HINCRBY h n -7', -2],
      ['HSET h n 9223372036854775806', 0],
      ['HINCRBY h n 2', '-ERR increment or decrement would overflow'],
      ['HGET h n', '9223372036854775806'],
      ['HINCRBY h n 1.5', '-ERR value is not an integer or out of range'],
      ['HSET h n 1.5', 0],
      ['HINCRBY h n 1', '-ERR hash value is not an integer'],
    ]);
  });

  it('increment decimals without rounding errors', async () => {
    await expectReplies([
      ['HINCRBYFLOAT h n 0.1', '0.1'],
      ['HINCRBYFLOAT h n 0.2', '0.3'],
      ['HINCRBYFLOAT h n -1000.3', '-1000'],
      ['HINCRBYFLOAT h n 1e3', '0'],
      ['HINCRBYFLOAT h n 5.0e-17', '0.00000000000000005'],
      ['HINCRBYFLOAT h n inf', '-ERR value is NaN or Infinity'],
      ['HINCRBYFLOAT h n 1e5000', '-ERR value is not a valid float'],
      ['HSET h n inf', 0],
      ['HINCRBYFLOAT h n 1', '-ERR increment would produce NaN or Infinity'],
      ['HSET h n one', 0],
      ['HINCRBYFLOAT h n 1', '-ERR hash value is not a float'],
    ]);
  });

  it('pick random fields', async () => {
    const redis = new MemoryRedis();
    await redis.ask('HSET h a 1 b 2 c 3 d 4');
    const drawn = new Set<unknown>();
    for (let draw = 0; draw < 40; draw++) drawn.add(await redis.ask('HRANDFIELD h'));
    expect([...drawn]).to.have.members(['a', 'b', 'c', 'd']);
    for (let draw = 0; draw < 40; draw++)
      expect(new Set((await redis.ask('HRANDFIELD h 3')) as string[])).to.have.property('size', 3);
    expect(await redis.ask('HRANDFIELD h 9')).to.have.members(['a', 'b', 'c', 'd']);
    expect(await redis.ask('HRANDFIELD h -9')).to.have.length(9);
    expect(await redis.ask('HRANDFIELD h -9 WITHVALUES')).to.have.length(18);
    expect(await redis.ask('HRANDFIELD h -1000000000')).to.match(/^-ERR value is out of range/);
  });

  it('scan all fields in one page, with a pattern', async () => {
    await expectReplies([
      ['HSET h a1 1 b 2 a2 3', 3],
      ['HSCAN h 0', ['0', ['a1', '1', 'b', '2', 'a2', '3']]],
      ['HSCAN h 0 COUNT 1 MATCH a*', ['0', ['a1', '1', 'a2', '3']]],
      ['HSCAN h 0 COUNT 0', '-ERR syntax error'],
      ['HSCAN h 0 COUNT x', '-ERR value is not an integer or out of range'],
      ['HSCAN h 0 TYPE hash', '-ERR syntax error'],
      ['HSCAN h x', '-ERR invalid cursor'],
    ]);
  });

  it('reply with maps and pairs in RESP3', async () => {
    const redis = new MemoryRedis();
    redis.version = 3;
    await redis.ask('HSET h a 1');
    const bytesOf = async (command: string): Promise<string> =>
      String(await redis.send(command.split(' ').map((word) => Buffer.from(word))));
    expect(await bytesOf('HGETALL h')).to.equal('%1\r\n$1\r\na\r\n$1\r\n1\r\n');
    expect(await bytesOf('HGETALL none')).to.equal('%0\r\n');
    expect(await bytesOf('HRANDFIELD h 1 WITHVALUES')).to.equal(
      '*1\r\n*2\r\n$1\r\na\r\n$1\r\n1\r\n',
    );
  });

  it('reject a key of the wrong type and missing arguments', async () => {
    const wrongType = '-WRONGTYPE Operation against a key holding the wrong kind of value';
    await expectReplies([
      ['SADD s a', 1],
      ['HGET s a', wrongType],
      ['HSET s a 1', wrongType],
      ['HDEL s a', wrongType],
      ['HSCAN s 0', wrongType],
      ['HSET s a 1 b', "-ERR wrong number of arguments for 'hset' command"],
      ['HMSET s a 1 b', "-ERR wrong number of arguments for 'hmset' command"],
      ['HRANDFIELD s 1 VALUES', '-ERR syntax error'],
    ]);
  });
});

describe('commands on hashes, compared with redis-server', () => {
  let real: RealRedis | undefined;

  before(async function () {
    if (!isInstalled) this.skip();
    real = await RealRedis.start();
  });

  after(() => {
    real?.close();
  });

  const integers = ['0', '1', '-1', '7', '9223372036854775807', '-9223372036854775808'];
  const floats = ['0.1', '-.5', '3.', '1e3', '1000.1', '+7', 'inf', '1e-30'];
  const odd = ['', 'x', '1x', '-0', '01', '9223372036854775808', 'nan', '1e5000'];

  for (const version of [2, 3] as const)
    it(`give the same replies in RESP${version}`, () =>
      expectSameReplies(real, {
        seed: version,
        count: 1500,
        version,
        commands: [
          'HSET key field value',
          'HSET key field value pair*',
          'HMSET key field value pair*',
          'HSETNX key field value',
          'HGET key field',
          'HMGET key field field*',
          'HGETALL key',
          'HKEYS key',
          'HVALS key',
          'HLEN key',
          'HSTRLEN key field',
          'HEXISTS key field',
          'HDEL key field field*',
          'DEL key',
          'HINCRBY key field value',
          'HINCRBYFLOAT key field value',
          // A count above the size of the hash returns all fields.
          'HRANDFIELD key count randomOption*',
          'HSCAN key cursor scanOption*',
          'SADD other x',
        ],
        words: {
          key: ['a', 'b', 'other'],
          other: ['set'],
          field: ['f', 'g', 'h', ''],
          value: [...integers, ...floats, ...odd],
          pair: ['field value', 'field value', 'field value', 'field'],
          count: ['0', '100', 'x', '', '9223372036854775808'],
          randomOption: ['WITHVALUES', 'withvalues', 'x'],
          cursor: ['0', '0', '0', '', 'x', '-1', '1 '],
          scanOption: ['COUNT 1', 'COUNT 0', 'COUNT x', 'match f', 'MATCH *', 'MATCH', 'TYPE hash'],
        },
      }));
});
