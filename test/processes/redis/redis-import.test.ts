import { expect } from 'chai';
import { setTimeout } from 'node:timers/promises';
import { freePorts } from '../../../src/testing/ports.js';
import { parseRedisUrl } from '../../../src/cli/redis/redis-commands.js';
import { RedisConnection } from '../../../src/cli/redis/connection.js';
import { RedisImport } from '../../../src/cli/redis/import.js';
import { RedisStore } from '../../../src/cli/redis/store.js';
import { RealRedis, isInstalled } from '../../resp/support/real-redis.js';
import { chooseSize, itAtFullSize } from '../../support/cases.js';
import { RedisClient } from '../../support/redis-client.js';
import { repeatCall } from './import/support.js';
import { withCluster } from '../support/fixture.js';
import { QuorateCommand } from '../support/quorate-command.js';
import { blurReply, sampleStreamCommands, sampleStreamQueries } from '../support/sample-streams.js';

interface Source {
  readonly url: string;
  /** Executes the commands in order. Their text is encoded as latin1. */
  readonly ask: (...commands: readonly string[]) => Promise<void>;
}

async function withRedis(
  run: (source: Source) => Promise<void>,
  { isCluster = false } = {},
): Promise<void> {
  const [port, busPort] = await freePorts(2);
  const flags = ['--port', String(port), '--requirepass', 'secret'];
  const announced = ['--cluster-announce-ip', '127.0.0.1', '--cluster-port', String(busPort)];
  const ofCluster = ['--cluster-enabled', 'yes', ...announced];
  const redis = await RealRedis.start([...flags, ...(isCluster ? ofCluster : [])]);
  const send = async (command: string): Promise<string> => {
    const words = command.split(' ').map((word) => Buffer.from(word, 'latin1'));
    return String(await redis.send(words));
  };
  const ask = async (...commands: readonly string[]): Promise<void> => {
    for (const command of commands) expect(await send(command), command).not.to.match(/^-/);
  };
  try {
    await ask('AUTH secret');
    if (isCluster) {
      await ask('CLUSTER ADDSLOTSRANGE 0 16383');
      while (!(await send('CLUSTER INFO')).includes('cluster_state:ok')) await setTimeout(50);
    }
    await run({ ask, url: `redis://:secret@127.0.0.1:${port}` });
  } finally {
    redis.close();
  }
}

/** The import is interrupted after its first thousand keys. */
const keyCount = chooseSize({ small: 4000, full: 10_000 });
/** A collection of this length is written in several batches, each of 2,000 elements. */
const longLength = chooseSize({ small: 4400, full: 30_000 });

const inTenYears = Date.now() + 10 * 365 * 86_400_000;
/**
 * Lists commands that fill the source, and reads that must give the same reply from Quorate after
 * the import.
 */
const values = [
  ['SET text hello', 'GET text', 'hello'],
  [`SET \xff\x00\r\n{\xfe \x80\x00`, `GET \xff\x00\r\n{\xfe`, '\x80\x00'],
  [`SET short x PXAT ${inTenYears}`, 'PEXPIRETIME short', inTenYears],
  ['RPUSH list b a b', 'LRANGE list 0 -1', ['b', 'a', 'b']],
  [`PEXPIREAT list ${inTenYears}`, 'PEXPIRETIME list', inTenYears],
  ['HSET hash f 1 \xf0 2', 'HMGET hash f \xf0', ['1', '2']],
  ['SADD set x \xff', 'SMISMEMBER set x \xff y', [1, 1, 0]],
  ['ZADD zset 0.5 m -inf n', 'ZRANGE zset 0 -1 WITHSCORES', ['n', '-inf', 'm', '0.5']],
] as const;

describe('quorate redis import', function () {
  this.timeout(120_000);
  before(function () {
    if (!isInstalled) this.skip();
  });

  it('resumes after an interruption, and ends with the same data as the source', () =>
    withRedis(({ url, ask }) =>
      withCluster({ nodes: 1, redis: true }, async ({ cluster }) => {
        const [{ redisAddress = '', redisPlainAddress = '' } = {}] = cluster.nodes;
        const target = new RedisClient(Number(redisPlainAddress.split(':').at(-1)));
        const quorate = new QuorateCommand();
        const line = `redis import ${url} --to ${redisAddress} --replace`;
        await ask(repeatCall(keyCount, `'set','n'..i,i`), ...values.map(([command]) => command));

        let isCut = false;
        const slowly = [...line.split(' '), '--concurrency', chooseSize({ small: '3', full: '8' })];
        const cut = await quorate.inTerminal(slowly, (out, terminal) => {
          if (isCut || !out.includes('copying: 1,')) return;
          isCut = true;
          terminal.write('\x03');
        });
        expect(cut).to.include('the same command continues it');
        const copied = Number(await target.ask('DBSIZE'));
        expect(copied).to.be.within(1000, keyCount);

        await quorate.expect(
          `${line} --concurrency 256`,
          0,
          new RegExp(`^[\\d,]+ keys copied\n${keyCount / 1000},007 keys equal\n$`),
        );
        for (const [, question, answer] of values)
          expect(await target.ask(question), question).to.deep.equal(answer);
        const numbers = [1, keyCount / 2, keyCount].map(String);
        expect(await target.ask(`MGET n${numbers.join(' n')}`)).to.deep.equal(numbers);
        target.close();
      }),
    ));

  it('copies each large collection completely or not at all, even when it is killed and repeated', () =>
    withRedis(({ url, ask }) =>
      withCluster({ nodes: 1, redis: true }, async ({ cluster }) => {
        const [{ redisAddress = '', redisPlainAddress = '' } = {}] = cluster.nodes;
        const target = new RedisClient(Number(redisPlainAddress.split(':').at(-1)));
        const quorate = new QuorateCommand();
        const line = `redis import ${url} --to ${redisAddress}`;
        await ask(repeatCall(30_000, `'rpush','list',i`), `PEXPIREAT list ${inTenYears}`);
        const killed = quorate.run(line.split(' '), '', (_, child) => {
          void cluster
            .waitFor('a part', 30_000, async () => (await target.ask('DBSIZE')) === 1)
            .finally(() => child.kill('SIGKILL'));
        });
        expect((await killed).code).to.equal(null);
        const copy = String(await target.ask('KEYS *'));
        expect(await target.askAll(['EXISTS list', `EXISTS ${copy}`])).to.deep.equal([0, 1]);
        expect(await target.ask(`TTL ${copy}`)).to.be.within(1, 600);

        await ask(
          repeatCall(longLength, `'hset','hash','f'..i,i`),
          repeatCall(longLength, `'sadd','set','m'..i`),
          repeatCall(longLength, `'zadd','zset',i/8,'m'..i`),
          'RPUSH few a',
          'HSET hash f7 other',
        );
        await quorate.expect(line, 0, /^5 keys copied\n5 keys equal\n$/);
        expect(await target.askAll([`DEL ${copy}`, 'DBSIZE'])).to.deep.equal([1, 5]);
        const found = await target.askAll([
          'LLEN list',
          'LRANGE list 19999 20000',
          'PEXPIRETIME list',
          'HLEN hash',
          `HMGET hash f1 f7 f${longLength}`,
          'TTL hash',
          'SCARD set',
          `SMISMEMBER set m1 m${longLength} m0`,
          'ZCARD zset',
          `ZMSCORE zset m1 m${longLength}`,
        ]);
        expect(found).to.deep.equal([
          30_000,
          ['20000', '20001'],
          inTenYears,
          longLength,
          ['1', 'other', String(longLength)],
          -1,
          longLength,
          [1, 1, 0],
          longLength,
          ['0.125', String(longLength / 8)],
        ]);
        target.close();
      }),
    ));

  itAtFullSize('copies streams with their groups, and notices each kind of difference', () =>
    withRedis(({ url }) =>
      withCluster({ nodes: 1, redis: true }, async ({ cluster }) => {
        const [{ redisAddress = '', redisPlainAddress = '' } = {}] = cluster.nodes;
        const target = new RedisClient(Number(redisPlainAddress.split(':').at(-1)));
        const source = new RedisClient(Number(new URL(url).port));
        const quorate = new QuorateCommand();
        const line = `redis import ${url} --to ${redisAddress}`;
        const expectEqual = async (): Promise<void> => {
          const [found, expected] = await Promise.all(
            [target, source].map(async (each) =>
              JSON.stringify(blurReply(await each.askAll(sampleStreamQueries))),
            ),
          );
          expect(found === expected, 'the streams are equal').to.equal(true);
        };
        await source.askAll(['AUTH secret', ...sampleStreamCommands]);
        await quorate.expect(line, 0, /^4 keys copied\n4 keys equal\n$/);
        await expectEqual();

        await source.askAll([
          'XCLAIM large workers bob 0 3000-0 JUSTID',
          'XGROUP CREATECONSUMER empty waiting new',
          'XSETID drained 7-0',
        ]);
        await quorate.expect(`${line} --verify-only`, 3, /^1 key equal\n3 keys missing/);
        await quorate.expect(`${line} --replace`, 0, /^3 keys copied\n4 keys equal\n$/);
        await expectEqual();
        source.close();
        target.close();
      }),
    ),
  );

  itAtFullSize(
    'copies a Redis cluster, reports what it skips, and overwrites or deletes only when told to',
    () =>
      withRedis(
        ({ url, ask }) =>
          withCluster({ nodes: 3, shards: 4, replicas: 1, redis: true }, async ({ cluster }) => {
            const [{ redisAddress = '', redisPlainAddress = '' } = {}] = cluster.nodes;
            const target = new RedisClient(Number(redisPlainAddress.split(':').at(-1)));
            const line = `redis import ${url} --to ${redisAddress}`;
            const quorate = new QuorateCommand();
            await ask(
              'SET a 1',
              'SET b 1',
              'RPUSH c 1',
              'XADD stream * f v',
              'SETRANGE text 70000000 x',
            );
            await target.askAll(['SET a mine', 'SET d mine']);
            const { out } = await quorate.expect(line, 3, /^3 keys copied\n3 keys equal\n/);
            for (const told of [
              /^1 key different, --replace copies them: a$/m,
              /^1 key not copied, too large: text \(it has a string of 70000001 bytes\)$/m,
              /^1 key only in Quorate, --delete deletes them: d$/m,
            ])
              expect(out).to.match(told);
            expect(await target.askAll(['GET a', 'GET d'])).to.deep.equal(['mine', 'mine']);

            await ask('SET b 2', 'DEL c');
            const some = `${line} --match ?`;
            await quorate.expect(
              `${some} --verify-only`,
              3,
              /^0 keys equal\n2 keys missing.*: [ab], [ab]$/m,
            );
            await quorate.expect(
              `${some} --replace --delete`,
              0,
              /^2 keys copied\n2 keys equal\n2 keys only/,
            );
            expect(await target.askAll(['MGET a b', 'EXISTS c d'])).to.deep.equal([['1', '2'], 0]);
            expect(await quorate.json(`${some} --verify-only`)).to.include({ copied: 0, equal: 2 });
            await quorate.expect(`${line} --match ab* --delete`, 1, /because the source has none/);
            target.close();
          }),
        { isCluster: true },
      ),
  );

  it('copies a key again if the source changed it during the import', () =>
    withRedis((from) =>
      withRedis(async (to) => {
        const open = (url: string): Promise<RedisConnection> =>
          RedisConnection.open(parseRedisUrl(url, 10_000));
        const [source, target] = await Promise.all([open(from.url), open(to.url)]);
        const terms = { pattern: undefined, concurrency: 2, copies: true };
        const all = { ...terms, replaces: true, deletes: true };
        const run = new RedisImport(
          new RedisStore(source),
          new RedisStore(target),
          all,
          () => undefined,
        );
        await from.ask('SET a 1', 'RPUSH b 1', 'SET c 1', 'SADD d 1');
        expect(await run.runCopyPass(false)).to.include({ copied: 4, equal: 0, problems: 0 });
        await from.ask('SET a 2', 'RPUSH b 2', 'DEL c', `PEXPIREAT d ${inTenYears}`);
        const last = await run.runCopyPass(true);
        expect(last).to.include({ copied: 3, equal: 0, problems: 0 });
        await run.handleTargetOnlyKeys(last);
        expect(last.extra.examples.map(({ key }) => String(key))).to.deep.equal(['c']);
        expect(await target.execute('EXISTS', 'c')).to.equal(0);
        expect(await run.runCopyPass(true)).to.include({ copied: 0, equal: 3, problems: 0 });

        await from.ask(
          repeatCall(6000, `'rpush','b',i`),
          repeatCall(6000, `'hset','e','f'..i,i`),
          repeatCall(6000, `'sadd','f','m'..i`),
          repeatCall(6000, `'zadd','g',i,'m'..i`),
        );
        expect(await run.runCopyPass(true)).to.include({ copied: 4, equal: 2, problems: 0 });
        expect(await run.runCopyPass(true)).to.include({ copied: 0, equal: 6, problems: 0 });
        await from.ask(
          'LSET b 5000 x',
          'HSET e f6000 x',
          'SREM f m9',
          'SADD f n',
          'ZADD g 7 m6000',
        );
        expect(await run.runCopyPass(true)).to.include({ copied: 4, equal: 2, problems: 0 });
        expect(await target.execute('DBSIZE')).to.equal(6);
        source.close();
        target.close();
      }),
    ));

  it('reports a wrong address and a wrong password', () =>
    withRedis(async ({ url }) => {
      const quorate = new QuorateCommand();
      await quorate.expect('redis import http://old', 2, /the URL must be redis:/);
      const [port] = await freePorts(1);
      const nowhere = `redis import redis://127.0.0.1:${port}`;
      await quorate.expect(nowhere, 1, new RegExp(`127.0.0.1:${port}: connect ECONNREFUSED`));
      const wrong = `redis import ${url.replace('secret', 'guess')}`;
      const { err } = await quorate.expect(wrong, 1, /WRONGPASS/);
      expect(err).not.to.include('guess');
    }));
});
