import { expect } from 'chai';
import { closedByServer, type RedisClient, type RedisValue } from '../../support/redis-client.js';
import { ShardRedis } from '../support/shard-redis.js';

describe('a Redis client in a blocking command such as BLPOP', () => {
  let redis: ShardRedis;
  let other: RedisClient;
  beforeEach(async () => {
    redis = await ShardRedis.open();
    other = redis.client();
  });
  afterEach(() => redis.close());

  /** Connects a client and waits until it is blocked. `replies` collects its replies. */
  async function waiting(
    ...commands: readonly string[]
  ): Promise<{ client: RedisClient; replies: RedisValue[] }> {
    const { served } = redis;
    // This first command starts the shared deadline timer.
    await other.ask('LLEN any');
    const timers = served.clock.timersSet;
    const client = redis.client();
    const replies: RedisValue[] = [];
    for (const _ of commands) void client.reply().then((reply) => replies.push(reply));
    client.socket.write(commands.map((command) => `${command}\r\n`).join(''));
    await served.until('a client that waits', () => served.clock.timersSet > timers);
    return { client, replies };
  }

  const until = (replies: readonly RedisValue[], count = 1): Promise<void> =>
    redis.served.until('the reply', () => replies.length >= count);

  it('is served in arrival order', async () => {
    const first = await waiting('BLPOP {t}none {t}l 0');
    const second = await waiting('BRPOP {t}l 0');
    const third = await waiting('BLMPOP 0 2 {t}none {t}l LEFT COUNT 2');
    expect(await other.ask('RPUSH {t}l a b c d')).to.equal(4);
    await until(third.replies);
    expect([first.replies, second.replies, third.replies]).to.deep.equal([
      [['{t}l', 'a']],
      [['{t}l', 'd']],
      [['{t}l', ['b', 'c']]],
    ]);
    expect(await other.ask('LLEN {t}l')).to.equal(0);
  });

  it('gets a nil reply when its timeout expires', async () => {
    const { replies } = await waiting('BLMOVE {t}a {t}b LEFT LEFT 7.5');
    await redis.served.pass(7400);
    expect(replies).to.deep.equal([]);
    await redis.served.pass(100);
    await until(replies);
    expect(replies).to.deep.equal([null]);
    expect(await other.ask('RPUSH {t}a 1')).to.equal(1);
  });

  it('keeps its queue position, however long it waits', async () => {
    const first = await waiting('BLPOP l 0');
    await redis.served.pass(3000);
    const second = await waiting('BLPOP l 0');
    for (let n = 0; n < 20; n++) await redis.served.pass(2500);
    await other.ask('RPUSH l a');
    await until(first.replies);
    await other.ask('RPUSH l b');
    await until(second.replies);
    expect([first.replies, second.replies]).to.deep.equal([[['l', 'a']], [['l', 'b']]]);
  });

  it('receives an element that another unblocked client moves to its list', async () => {
    const last = await waiting('BRPOP {t}c 0');
    const middle = await waiting('BLMOVE {t}b {t}c LEFT LEFT 0');
    const first = await waiting('BRPOPLPUSH {t}a {t}b 0');
    const logged = redis.served.group.proposed.length;
    await other.ask('LPUSH {t}a x');
    await until(last.replies);
    expect([first.replies, middle.replies, last.replies]).to.deep.equal([
      ['x'],
      ['x'],
      [['{t}c', 'x']],
    ]);
    expect(redis.served.group.proposed.length).to.equal(logged + 1);
  });

  it('consumes no element after it disconnects', async () => {
    const { client } = await waiting('BLPOP l 0');
    client.close();
    await redis.served.until('its end', () => redis.listener.connections === 1);
    expect(await other.askAll(['RPUSH l a', 'LPOP l'])).to.deep.equal([1, 'a']);
  });

  it('does not see an element that is added and removed within one command or transaction', async () => {
    const { replies } = await waiting('BLPOP l 0');
    await other.askAll(['MULTI', 'RPUSH l a', 'DEL l', 'SET l text', 'EXEC', 'DEL l', 'RPUSH l b']);
    await until(replies);
    expect(replies).to.deep.equal([['l', 'b']]);
  });

  it('gets an error, and no element is lost, if the destination is not a list', async () => {
    const { replies } = await waiting('BLMOVE {t}a {t}b LEFT LEFT 0');
    await other.askAll(['SET {t}b text', 'RPUSH {t}a x']);
    await until(replies);
    expect(String(replies[0])).to.match(/^-WRONGTYPE/);
    expect(await other.ask('LRANGE {t}a 0 -1')).to.deep.equal(['x']);
  });

  it('on a sorted set is not served by a list under the same key', async () => {
    const [lowest, highest] = [await waiting('BZPOPMIN z 0'), await waiting('BZPOPMAX z 0')];
    const some = await waiting('BZMPOP 0 1 z MIN COUNT 2');
    await other.askAll(['RPUSH z x', 'DEL z', 'ZADD z 1 a 2 b 3 c 4 d 5 e']);
    await until(some.replies);
    expect([lowest.replies, highest.replies, some.replies]).to.deep.equal([
      [['z', 'a', '1']],
      [['z', 'e', '5']],
      [
        [
          'z',
          [
            ['b', '2'],
            ['c', '3'],
          ],
        ],
      ],
    ]);
  });

  it('gets an immediate error for invalid arguments', async () => {
    await other.ask('SET k text');
    const replies = await other.askAll([
      'BLPOP l -1',
      'BLPOP l x',
      'BLPOP k 0',
      'BLMOVE l l up LEFT x',
      'BLMPOP x 0 l LEFT',
      'BLMPOP x 1 l LEFT',
      'BZMPOP 0 1 z LEFT',
      'BZPOPMIN k 0',
    ]);
    const wrongType = '-WRONGTYPE Operation against a key holding the wrong kind of value';
    expect(replies).to.deep.equal([
      '-ERR timeout is negative',
      '-ERR timeout is not a float or out of range',
      wrongType,
      '-ERR syntax error',
      '-ERR numkeys should be greater than 0',
      '-ERR timeout is not a float or out of range',
      '-ERR syntax error',
      wrongType,
    ]);
  });

  it('can be unblocked by another client', async () => {
    for (const [reason, reply] of [
      ['', null],
      [' ERROR', '-UNBLOCKED client unblocked via CLIENT UNBLOCK'],
    ] as const) {
      const { client, replies } = await waiting('CLIENT ID', 'BLPOP l 0');
      await until(replies);
      expect(await other.ask(`CLIENT UNBLOCK ${replies[0]}${reason}`)).to.equal(1);
      await until(replies, 2);
      expect(replies[1]).to.equal(reply);
      expect(await other.ask(`CLIENT UNBLOCK ${replies[0]}`)).to.equal(0);
      client.close();
    }
    expect(await other.askAll(['RPUSH l a', 'LPOP l'])).to.deep.equal([1, 'a']);
  });

  it('does not block inside a transaction', async () => {
    const commands = ['BLPOP l 0', 'BLMOVE l l LEFT LEFT 0', 'BLMPOP 0 1 l LEFT', 'BZPOPMIN l 0'];
    const replies = await other.askAll(['MULTI', ...commands, 'EXEC']);
    expect(replies.at(-1)).to.deep.equal([null, null, null, null]);
  });

  it('has its later commands executed after it is unblocked', async () => {
    const { replies } = await waiting('BLPOP l 0', 'RPUSH m 1', 'PING');
    expect(await other.ask('LLEN m')).to.equal(0);
    await other.ask('RPUSH l a');
    await until(replies, 3);
    expect(replies).to.deep.equal([['l', 'a'], 1, 'PONG']);
  });

  it('stays blocked across a leader change, and is served afterwards', async () => {
    const { served } = redis;
    const { replies } = await waiting('BLPOP l 0');
    served.group.stepDown({ kind: 'notApplied', reason: 'notLeader' });
    await served.pass(100);
    served.group.lead();
    await served.pass(100);
    await other.ask('RPUSH l a');
    await until(replies);
    expect(replies).to.deep.equal([['l', 'a']]);
  });

  it('does not prevent the node from shutting down', async () => {
    const { client, replies } = await waiting('BLPOP l 0');
    const ended = new Promise((resolve) => client.socket.once('end', resolve));
    await Promise.all([redis.listener.close(), ended]);
    expect(replies).to.deep.equal([closedByServer]);
  });
});
