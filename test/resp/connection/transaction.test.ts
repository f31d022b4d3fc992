import { expect } from 'chai';
import { connect } from 'node:net';
import { text } from 'node:stream/consumers';
import { Random } from '../../../raft/random.js';
import { itWithAllCases } from '../../support/cases.js';
import { parse, type RedisClient } from '../../support/redis-client.js';
import { isInstalled, RealRedis } from '../support/real-redis.js';
import { ShardRedis } from '../support/shard-redis.js';

const spoilt = '-EXECABORT Transaction discarded because of previous errors.';
const wrongType = '-WRONGTYPE Operation against a key holding the wrong kind of value';

describe('a Redis MULTI transaction', () => {
  let redis: ShardRedis;
  let client: RedisClient;
  let other: RedisClient;
  beforeEach(async () => {
    redis = await ShardRedis.open();
    [client, other] = [redis.client(), redis.client()];
  });
  afterEach(() => redis.close());

  /** Sends all commands as one pipeline, and checks their replies. */
  const expectReplies = async (
    table: readonly (readonly [command: string, reply: unknown])[],
  ): Promise<void> => {
    expect(await client.askAll(table.map(([command]) => command))).to.deep.equal(
      table.map(([, reply]) => reply),
    );
  };

  it('is executed by EXEC as one log entry, with a reply for each command', async () => {
    await expectReplies([
      ['MULTI', 'OK'],
      ['SET {t}a 1', 'QUEUED'],
      ['ECHO hello', 'QUEUED'],
      ['INCR {t}a', 'QUEUED'],
      ['LPUSH {t}a 1', 'QUEUED'],
      ['RPUSH {t}b x y', 'QUEUED'],
    ]);
    expect(await other.ask('LLEN {t}b')).to.equal(0);
    const logged = redis.served.group.proposed.length;
    expect(await client.ask('EXEC')).to.deep.equal(['OK', 'hello', 2, wrongType, 2]);
    expect(redis.served.group.proposed.length).to.equal(logged + 1);
    expect(await other.ask('LLEN {t}b')).to.equal(2);
  });

  it('switches the protocol at a queued HELLO, also for commands that are pipelined after EXEC', async () => {
    const socket = connect(redis.listener.port, '127.0.0.1');
    socket.write('MULTI\r\nGET a\r\nHELLO 3\r\nGET a\r\nEXEC\r\nGET a\r\nQUIT\r\n');
    const replies = (await text(socket)).replaceAll('\r\n', ' ');
    expect(replies).to.contain('*3 $-1 %7 ').and.contain('modules *0 _ _ +OK');
  });

  it('answers nil, and does nothing, when a watched key has changed', async () => {
    await client.askAll(['RPUSH {t}a 1', 'WATCH {t}none {t}a']);
    await other.ask('RPUSH {t}a 2');
    await expectReplies([
      ['MULTI', 'OK'],
      ['LPUSH {t}b 1', 'QUEUED'],
      ['EXEC', null],
      ['LLEN {t}b', 0],
      // EXEC has cleared the watched keys.
      ['MULTI', 'OK'],
      ['LPUSH {t}b 1', 'QUEUED'],
      ['EXEC', [1]],
    ]);
  });

  it('detects a change to a watched key by another command that executes in the same batch', async () => {
    await client.askAll(['WATCH k', 'MULTI', 'RPUSH k mine']);
    const [, reply] = await Promise.all([other.ask('RPUSH k theirs'), client.ask('EXEC')]);
    const elements = await client.ask('LRANGE k 0 -1');
    expect(reply === null ? ['theirs'] : ['mine', 'theirs']).to.deep.equal(elements);
  });

  itWithAllCases(
    'ignores a repeated WATCH of the same key, and limits the number of watched keys',
    async () => {
      const logged = (): number => redis.served.group.reads.length;
      await client.ask('WATCH k');
      await other.ask('RPUSH k 1');
      const before = logged();
      for (let again = 0; again < 100; again++) expect(await client.ask('WATCH k')).to.equal('OK');
      expect(logged()).to.equal(before);
      await expectReplies([
        ['MULTI', 'OK'],
        ['RPUSH k 2', 'QUEUED'],
        ['EXEC', null],
      ]);
      const watch = (n: number): string =>
        `WATCH ${Array.from({ length: 512 }, (_, at) => `{k}${512 * n + at}`).join(' ')}`;
      const replies = await client.askAll(Array.from({ length: 129 }, (_, n) => watch(n)));
      expect(replies[127]).to.equal('OK');
      expect(replies[128]).to.match(/^-ERR a connection can watch 65536 keys/);
    },
  );

  it('is not aborted by changes before WATCH, or after UNWATCH or DISCARD', () =>
    expectReplies([
      ['RPUSH a 1', 1],
      ['WATCH a', 'OK'],
      ['MULTI', 'OK'],
      ['PING', 'QUEUED'],
      ['EXEC', ['PONG']],
      ['WATCH a', 'OK'],
      ['RPUSH a 1', 2],
      ['UNWATCH', 'OK'],
      ['MULTI', 'OK'],
      ['EXEC', []],
      ['WATCH a', 'OK'],
      ['RPUSH a 1', 3],
      ['MULTI', 'OK'],
      ['DISCARD', 'OK'],
      ['MULTI', 'OK'],
      ['LLEN a', 'QUEUED'],
      ['EXEC', [3]],
    ]));

  it('is aborted if a queued command was rejected', () =>
    expectReplies([
      ['MULTI', 'OK'],
      ['RPUSH a 1', 'QUEUED'],
      ['RPUSH a', "-ERR wrong number of arguments for 'rpush' command"],
      ['EXEC', spoilt],
      ['LLEN a', 0],
      ['MULTI', 'OK'],
      ['FLUSHALL', '-ERR Command not allowed inside a transaction'],
      ['EXEC', spoilt],
      ['EXEC', '-ERR EXEC without MULTI'],
    ]));

  it('is discarded by RESET', () =>
    expectReplies([
      ['WATCH a', 'OK'],
      ['RPUSH a 1', 1],
      ['MULTI', 'OK'],
      ['RESET', 'RESET'],
      ['DISCARD', '-ERR DISCARD without MULTI'],
      ['MULTI', 'OK'],
      ['EXEC', []],
    ]));

  it('is aborted by EXEC if its queued commands exceeded the size limit', async () => {
    const element = 'x'.repeat(9000);
    const replies = await client.askAll([
      'MULTI',
      ...Array.from({ length: 12 }, () => `RPUSH a ${element}`),
      'EXEC',
    ]);
    expect(replies.at(-2)).to.match(/^-ERR a transaction has more than 100000 bytes/);
    expect(replies.at(-1)).to.equal(spoilt);
  });

  it('gives the same replies as redis-server', async function () {
    if (!isInstalled) this.skip();
    const real = await RealRedis.start();
    const random = new Random(7);
    const commands =
      `MULTI, MULTI, EXEC, EXEC, EXEC, DISCARD, WATCH {t}a, WATCH {t}a {t}b, WATCH, UNWATCH, UNWATCH x,
      RPUSH {t}a 1, RPUSH {t}b 1, APPEND {t}a x, LPOP {t}a, LLEN {t}a, LLEN {t}b, PING, ECHO x, SELECT 0, RESET,
      PEXPIRE {t}b 100000, LSET {t}a 0 x, RPUSH, EXEC 1, DISCARD 1`.split(/,\s+/);
    try {
      const done: string[] = [];
      for (let step = 0; step < 3000; step++) {
        const command = commands[random.nextInt(commands.length)] ?? '';
        done.push(command);
        const theirs = await real.send(command.split(' ').map((word) => Buffer.from(word)));
        expect(await client.ask(command), done.slice(-20).join('\n')).to.deep.equal(
          parse(theirs.toString('latin1'), 0)?.value,
        );
      }
    } finally {
      real.close();
    }
  });
});
