import { expect } from 'chai';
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
