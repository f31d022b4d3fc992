import { expect } from 'chai';
import { closeSync } from 'node:fs';
import { RedisConnection } from '../../src/cli/redis/connection.js';
import { ChangeReader } from '../../src/cli/redis/follow/change-reader.js';
import { ServerMirror } from '../../src/cli/redis/follow/server-mirror.js';
import { KeyCopier } from '../../src/cli/redis/follow/key-copier.js';
import { ReplicaLink } from '../../src/cli/redis/follow/replica-link.js';
import { openTemporaryFile } from '../../src/cli/redis/follow/spool.js';
import { KeySelection } from '../../src/cli/redis/key-selection.js';
import { parseRedisUrl } from '../../src/cli/redis/redis-commands.js';
import { RedisStore } from '../../src/cli/redis/store.js';
import { messageOf } from '../../src/runtime/errors.js';
import { sampleServers } from '../rdb/samples.js';
import {
  describeServer,
  repeatCall,
  useServers,
  type Source,
} from '../processes/redis/import/support.js';

describe('the rounds of a following import, from one redis-server to another', function () {
  this.timeout(60_000);
  const startServer = useServers();
  let [from, to] = [] as unknown as [Source, Source];
  let target: RedisStore;
  let runRound: (endOffset: number) => Promise<void>;
  let close = (): void => undefined;
  const readOffset = async (): Promise<number> => ((await from.run('ROLE')) as [string, number])[1];
  const countCopies = async (): Promise<number> =>
    Number(/cmdstat_dump:calls=(\d+)/.exec(String(await from.run('INFO commandstats')))?.[1]);

  async function applyAndCompare(...commands: string[]): Promise<void> {
    await from.run(...commands);
    await runRound(await readOffset());
    expect(await to.run('DEBUG DIGEST')).to.equal(await from.run('DEBUG DIGEST'));
  }

  beforeEach(async function () {
    [from, to] = [await startServer(this), await startServer(this)];
    const open = async ({ url }: Source): Promise<RedisStore> =>
      new RedisStore(await RedisConnection.open(parseRedisUrl(url, 30_000)));
    const [source, link] = [
      await open(from),
      new ReplicaLink(parseRedisUrl(from.url, 30_000), Infinity),
    ];
    target = await open(to);
    close = () => [link, source.connection, target.connection].forEach((each) => each.close());
    const snapshot = openTemporaryFile();
    const offset = await link.start(snapshot, () => undefined);
    closeSync(snapshot);
    const changes = new ChangeReader(link, source.connection, { offset, database: 0 }, () => true);
    const mirror = new ServerMirror({
      openSource: () => Promise.resolve(source),
      target,
      selection: new KeySelection(new Map([[0, 0]])),
      concurrency: 4,
      onOmission: expect.fail,
    });
    runRound = (endOffset) => mirror.runRound(changes, endOffset);
  });
  afterEach(() => close());

  it('replays on a large value only the commands that came after its copy (D461)', async () => {
    await from.run(repeatCall(200, `'rpush','L',i`), repeatCall(200, `'hset','H',i,i`));
    const early = await readOffset();
    await from.run('RPUSH L copied');
    await runRound(early);
    await applyAndCompare(
      'RPUSH L replayed',
      'LPOP L',
      'EXPIRE L 9000',
      'HDEL H 1',
      'HINCRBY H 2 5',
    );
    expect(await countCopies()).to.equal(2);
  });

  it('copies a large value again if it has expired in the target, or a replay ran twice (D462)', async () => {
    await applyAndCompare(repeatCall(200, `'rpush','L',i`));
    await to.run('PEXPIREAT L 1');
    await applyAndCompare('RPUSH L a');
    const execute = target.connection.executeTransaction.bind(target.connection);
    target.connection.executeTransaction = (commands) =>
      execute(commands).then(() => execute(commands));
    await applyAndCompare('RPUSH L b');
    expect(await countCopies()).to.equal(3);
  });

  it('does not make a large value permanent that has expired before its new expiry is read', async () => {
    await applyAndCompare(repeatCall(200, `'rpush','L',i`));
    await from.run('EXPIRE L 9000');
    const offset = await readOffset();
    await from.run('DEL L');
    await runRound(offset);
    expect(await to.run('EXISTS L')).to.equal(0);
  });

  it('reads many changed keys in one request', async () => {
    await applyAndCompare(repeatCall(400, `'set',i,i,'pxat',9e12+i`), repeatCall(50, `'del',i`));
    const stats = String(await from.run('INFO commandstats'));
    expect(await countCopies()).to.equal(400);
    // The mirror of these tests copies four keys at a time.
    expect(Number(/cmdstat_exec:calls=(\d+)/.exec(stats)?.[1])).to.be.within(100, 105);
  });

  describe('with lists that have received over 1 MiB since their copy', () => {
    const keys = ['A', 'B', 'C', 'D'];
    const push = (count: number, element: string): string[] =>
      keys.map((key) => repeatCall(count, `'rpush','${key}',${element}`));

    /** Updates the lists in place, and resolves to the number of transactions that then copy them. */
    async function countTransactions(keptElements: number): Promise<number> {
      await applyAndCompare(...push(200, 'i'));
      // Neither round alone adds 1 MiB to a list.
      for (let round = 0; round < 2; round++)
        await applyAndCompare(
          ...push(90, `string.rep('x',1e4)`),
          ...keys.map((key) => `LTRIM ${key} 0 ${keptElements - 1}`),
        );
      await from.run('CONFIG RESETSTAT');
      await applyAndCompare(...keys.map((key) => `SORT ${key} ALPHA STORE ${key}`));
      expect(await countCopies()).to.equal(keys.length);
      const stats = String(await from.run('INFO commandstats'));
      return Number(/cmdstat_exec:calls=(\d+)/.exec(stats)?.[1]);
    }

    it('copies them one at a time if they have become huge', async () => {
      expect(await countTransactions(1000)).to.equal(4);
    });

    it('copies them together if trims have kept them small', async () => {
      expect(await countTransactions(200)).to.equal(1);
    });

    it('assumes that they are huge if the source forbids MEMORY USAGE', async () => {
      await from.run('ACL SETUSER default -memory');
      expect(await countTransactions(200)).to.equal(4);
    });
  });

  it('drops the expiry of a large hash that was emptied and filled again within a round', async () => {
    await applyAndCompare(repeatCall(200, `'hset','H',i,i`), 'EXPIRE H 9000');
    await applyAndCompare(repeatCall(200, `'hdel','H',i`), 'HSET H 1 again');
  });
});

describe(`the copies of tiny values to ${describeServer('redis-8')}`, function () {
  this.timeout(60_000);
  const startServer = useServers();

  for (const server of ['redis-6', 'redis-7', 'redis-8'] as const)
    it(`keep their content, also after a refused MSET, from ${describeServer(server)}`, async function () {
      const [from, to] = [await startServer(this, server), await startServer(this, 'redis-8')];
      const [source, target] = (await Promise.all(
        [from, to].map(
          async ({ url }) => new RedisStore(await RedisConnection.open(parseRedisUrl(url, 30_000))),
        ),
      )) as [RedisStore, RedisStore];
      await from.run(
        `MSET {t}number -70000 {t}text abc {t}packed ${'x'.repeat(500)} {t}long ${'x'.repeat(5000)}`,
        'SETEX {t}expiring 9000 1',
        'RPUSH {t}list a 1',
        'HSET {t}hash f v',
        'SADD {t}set 1 2',
        'ZADD {t}zset 0.5 m',
      );
      const names = [...((await from.run('KEYS *')) as string[]), '{t}gone'];
      const keys = names.map((name) => ({ database: 0, key: Buffer.from(name), name }));
      const openSource = (): Promise<RedisStore> => Promise.resolve(source);
      const copier = new KeyCopier(
        { openSource, target, concurrency: 64, onOmission: expect.fail },
        false,
      );
      const copyAndCompare = async (): Promise<void> => {
        await to.run('FLUSHALL', 'MSET {t}gone 1 {t}list 1');
        await copier.copy(keys);
        expect(await to.run('DEBUG DIGEST')).to.equal(await from.run('DEBUG DIGEST'));
        expect([...copier.rejected]).to.deep.equal([]);
      };
      try {
        await copyAndCompare();
        await to.run('CONFIG RESETSTAT');
        await copyAndCompare();
        // The test itself has sent one MSET, and the three tiny strings share the other.
        expect(await to.run('INFO commandstats')).to.include('cmdstat_mset:calls=2,');
        const execute = target.connection.executeArgv.bind(target.connection);
        target.connection.executeArgv = (argv) => execute(argv[0] === 'MSET' ? ['MSET'] : argv);
        await copyAndCompare();
      } finally {
        for (const { connection } of [source, target]) connection.close();
      }
    });
});

describe('a replica link to a redis-server that has renamed PSYNC', function () {
  this.timeout(60_000);
  const startServer = useServers();

  for (const server of sampleServers)
    it(`takes its position from the snapshot of ${describeServer(server)}, and never resumes`, async function () {
      const { run, url } = await startServer(this, server, ['--rename-command', 'PSYNC', 'other']);
      const links = [0, 1].map(
        () => new ReplicaLink(parseRedisUrl(url, 30_000), Infinity, 'other'),
      );
      const snapshots = links.map(openTemporaryFile);
      try {
        // The offset starts to count with the first replica, so only the second has one above 0.
        for (const [at, link] of links.entries()) {
          const offset = await link.start(snapshots[at] ?? -1, () => undefined);
          await run('SET a 1');
          const [, endOffset] = (await run('ROLE')) as [string, number];
          let bytes = 0;
          while (offset + bytes < endOffset)
            bytes += ((await link.stream.next()).value as Buffer).length;
          expect(link.receivedOffset).to.equal(offset + bytes);
          expect(await run('INFO replication')).to.include(`master_replid:${link.replicationId}`);
          await run('CLIENT KILL TYPE replica');
          const readToEnd = async (): Promise<never> => {
            for (;;) await link.stream.next();
          };
          expect(await readToEnd().catch(messageOf)).to.match(/a renamed PSYNC cannot continue/);
          expect(link.receivedOffset).to.be.at.most(((await run('ROLE')) as [string, number])[1]);
        }
      } finally {
        for (const link of links) link.close();
        for (const snapshot of snapshots) closeSync(snapshot);
      }
    });
});
