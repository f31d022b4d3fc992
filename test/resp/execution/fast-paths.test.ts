import { expect } from 'chai';
import { decodeCommand } from '../../../src/shard/apply/codecs/command-codec.js';
import { ShardRedis } from '../support/shard-redis.js';

describe('simple Redis writes such as SET and INCR (the fast path)', () => {
  let redis: ShardRedis;
  beforeEach(async () => {
    redis = await ShardRedis.open();
  });
  afterEach(() => redis.close());

  it('from several clients are batched into shared Raft log entries', async () => {
    const clients = [redis.client(), redis.client()];
    await Promise.all(clients.map((client) => client.ask('PING')));
    const { length } = redis.served.group.proposed;
    const commands = ['SET a 7', 'INCR b', 'DECRBY c 5', 'DECR d', 'INCRBY e -2'];
    const [replies] = await Promise.all(
      clients.map((client, n) => client.askAll(commands.map((each) => each.replace(' ', ` ${n}`)))),
    );
    expect(replies).to.deep.equal(['OK', 1, -5, -1, -2]);
    expect(redis.served.group.proposed.length - length).to.be.at.most(2);
  });

  it('include an MSET across several slots of one shard, which takes one Raft log entry', async () => {
    const client = redis.client();
    await client.ask('PING');
    const { length } = redis.served.group.proposed;
    expect(await client.askAll(['MSET a 1 b 2 c 3', 'MGET a b c'])).to.deep.equal([
      'OK',
      ['1', '2', '3'],
    ]);
    expect(redis.served.group.proposed.length - length).to.equal(1);
  });

  const expiringSets = [
    'SET a v EX 100',
    'SET b v px 100000',
    'SETEX c 100 v',
    'PSETEX d 100000 v',
  ];
  const ttlReads = ['PTTL a', 'PTTL b', 'PTTL c', 'PTTL d'];

  it('include SET with a TTL, which needs no job', async () => {
    const client = redis.client();
    expect(await client.askAll(expiringSets)).to.deep.equal(['OK', 'OK', 'OK', 'OK']);
    const kinds = redis.served.group.proposed.map((each) => decodeCommand(each).kind);
    expect(kinds).to.deep.equal(['writes']);
    expect(await client.askAll(ttlReads)).to.deep.equal(ttlReads.map(() => 100_000));
    expect(await client.askAll(['SET e v EX 0', 'SETEX e 01 v', 'SET e v NX 1'])).to.deep.equal([
      "-ERR invalid expire time in 'set' command",
      '-ERR value is not an integer or out of range',
      '-ERR syntax error',
    ]);
  });

  it('D71: convert the TTL of a SET while log time is ahead', async () => {
    const { served } = redis;
    served.group.setClocks(served.clock.wallMs() - 3_600_000);
    await served.pass(1000);
    expect(served.shard.timeSample?.aheadMs).to.equal(3_600_000);
    const client = redis.client();
    await client.askAll(expiringSets);
    expect(await client.askAll(ttlReads)).to.deep.equal(ttlReads.map(() => 100_000));
  });

  it('increment and decrement counters with the 64-bit range and the errors of Redis', async () => {
    const client = redis.client();
    expect(
      await client.askAll([
        'SET a 9007199254740991',
        'INCR a',
        'INCRBY a 9223372036854775807',
        'DECR a',
        'SET b x',
        'INCR b',
        'INCRBY c 1.5',
        'RPUSH d 1',
        'INCR d',
        'GET a',
      ]),
    ).to.deep.equal([
      'OK',
      9007199254740992,
      '-ERR increment or decrement would overflow',
      9007199254740991,
      'OK',
      '-ERR value is not an integer or out of range',
      '-ERR value is not an integer or out of range',
      1,
      '-WRONGTYPE Operation against a key holding the wrong kind of value',
      '9007199254740991',
    ]);
  });
});
