import { expect } from 'chai';
import { testSeed } from '../../../support/property-seed.js';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from '../../../../scripts/project-root.js';
import { freePorts } from '../../../../src/testing/ports.js';
import { hasFieldExpiry, laterMs, type SampleServer } from '../../../rdb/samples.js';
import { chooseSize, itAtFullSize } from '../../../support/cases.js';
import { drawCommands } from '../../../resp/support/random-commands.js';
import { argv, quorate as program } from '../../support/quorate-command.js';
import {
  chooseServers,
  describeServer,
  type Source,
  enableTls,
  listLargeValues,
  repeatCall,
  useServers,
  useTarget,
} from './support.js';

/** The keys in upper case start large. `$k` is a small key of any type, so some commands fail. */
const commands = `
  SET $k $n; INCR $k; DEL $k $k; MSET $k 1 $k 2; RENAME $k $k; COPY $k $k DB 2 REPLACE; MOVE $k 2
  EXPIRE $K 90000; PERSIST $K; PFADD sketch $m; SETBIT B $n 1; APPEND B x; BITOP NOT $k B; PUBLISH c $m
  LPUSH L $m $n; RPUSH L $n; RPOP L; LREM L 1 $n; LSET L 5 $m; LMOVE L $k LEFT LEFT; RPOPLPUSH L $k
  HSET H $m $n; HDEL H $m; HINCRBY H $m 1; HINCRBYFLOAT H $m 0.5; SADD S $m $n; SPOP S; SMOVE S $k $m
  ZINCRBY Z 0.1 $m; ZPOPMIN Z; ZADD Z GT $n $m; ZREMRANGEBYSCORE Z $n $n; ZRANGESTORE $k Z 0 3
  XADD X MAXLEN ~ 300 * f $n; XREADGROUP GROUP g $k COUNT 2 STREAMS X >; XACK X g $n; XDEL X $n
  SORT L LIMIT 0 2 ALPHA STORE $k; EVAL redis.call('rpush','L',1)redis.call('del','a') 0`
  .trim()
  .split(/\s*[;\n]\s*/);
const fieldCommands = [
  `HPEXPIREAT H ${laterMs} FIELDS 1 $m`,
  'HPERSIST H FIELDS 1 $m',
  'HSETEX H EX 9000 FIELDS 2 $m 1 $m 2',
];
const numbers = Array.from({ length: 20 }, (_, n) => String(n + 1));
const words = { $k: [...'abcde'], $K: [...'LHSZXa'], $n: numbers, $m: numbers.map((n) => `m${n}`) };

/** The pause between a client's writes. It is far below the second of silence that ends an import. */
const writeIntervalMs = chooseSize({ small: 40, full: 10 });
/** A collection with more than 128 elements is updated, and not copied again, when it changes. */
const largeLength = chooseSize({ small: 200, full: 500 });

const notifying = ['--notify-keyspace-events', 'EA'];

/** Returns the guide's commands that create a user, first for PSYNC and then for notifications. */
const readAclUsers = (): readonly string[] =>
  readFileSync(join(projectRoot, 'docs/develop/redis-follow.md'), 'utf8').match(
    /^ACL SETUSER .*/gm,
  ) ?? [];

interface RunningImport {
  /** Waits until the output so far matches. */
  readonly waitFor: (text: RegExp) => Promise<void>;
  readonly pressEnter: () => void;
  readonly expectEnd: (code: number, text: RegExp) => Promise<void>;
}

describe('quorate redis import --follow', function () {
  this.timeout(180_000);
  let getTarget = useTarget({ nodes: chooseSize({ small: 1, full: 3 }), shards: 4 });
  const startServer = useServers();
  let stopImport = (): unknown => undefined;
  afterEach(() => void stopImport());

  async function startImport(url: string, ...flags: string[]): Promise<RunningImport> {
    const { cluster, to } = getTarget();
    const child = spawn(
      process.execPath,
      argv`${program} redis import ${url} --follow ${to} ${flags}`,
    );
    stopImport = () => child.kill();
    const closed = once(child, 'close');
    let output = '';
    for (const stream of [child.stdout, child.stderr])
      stream.on('data', (text) => (output += String(text)));
    const waitFor = async (text: RegExp): Promise<void> => {
      await cluster.waitFor(String(text), 120_000, () =>
        Promise.resolve(text.test(output) || child.exitCode !== null),
      );
      expect(output, output).to.match(text);
    };
    await waitFor(/press Enter/);
    const expectEnd = async (code: number, text: RegExp): Promise<void> => {
      expect((await closed)[0], output).to.equal(code);
      expect(output, output).to.match(text);
    };
    return { waitFor, pressEnter: () => void child.stdin.write('\n'), expectEnd };
  }

  async function finishAndVerify(running: RunningImport, url: string): Promise<void> {
    running.pressEnter();
    await running.expectEnd(0, /lag \d+\.\d s.* updates? since the snapshot\n/s);
    await verify(url);
  }

  async function verify(url: string): Promise<void> {
    const { quorate, to } = getTarget();
    await quorate.expect(
      argv`redis import ${url} ${to} --verify-only`,
      0,
      /^[\d,]+ keys? equal\n$/,
    );
  }

  /** Runs `action` while a client sends random writes of every type. */
  async function whileWriting<T>(
    { run, client }: Source,
    server: SampleServer,
    action: () => Promise<T>,
  ): Promise<T> {
    await run(...listLargeValues(largeLength), 'XGROUP CREATE X g 0', 'SETBIT B 1000000 1');
    const all = [...commands, ...(hasFieldExpiry(server) ? fieldCommands : [])];
    let seed = testSeed;
    const writer = setInterval(() => {
      const drawn = drawCommands({ seed: seed++, count: 4, commands: all, words });
      void client.askAll(['INCR writes', ...drawn.map((command) => command.join(' '))]);
    }, writeIntervalMs);
    try {
      return await action();
    } finally {
      clearInterval(writer);
      await run('PING');
    }
  }

  // Redis 7 has no expiring hash fields, and Valkey 9 has. A later test follows Redis 8.
  for (const server of chooseServers('redis-7', 'valkey-9'))
    it(`ends equal to ${describeServer(server)}, but not while a client writes (D464)`, async function () {
      const source = await startServer(this, server);
      const running = await whileWriting(source, server, async () => {
        const started = await startImport(source.url);
        await started.waitFor(/, [1-9]\d* updates/);
        await source.run('CLIENT KILL TYPE replica');
        started.pressEnter();
        await started.waitFor(/a client still writes/);
        return started;
      });
      await finishAndVerify(running, source.url);
    });

  itAtFullSize('follows a server that has renamed PSYNC', async function () {
    const source = await startServer(this, 'redis-7', argv`--rename-command PSYNC secret-sync`);
    const running = await whileWriting(source, 'redis-7', async () => {
      const started = await startImport(source.url, '--psync-command', 'secret-sync');
      await started.waitFor(/, [1-9]\d* updates/);
      return started;
    });
    await finishAndVerify(running, source.url);
  });

  it('follows the notifications of a server without PSYNC and CONFIG', async function () {
    const source = await startServer(this, 'redis-7', [
      ...notifying,
      ...['PSYNC', 'CONFIG'].flatMap((command) => ['--rename-command', command, '']),
    ]);
    await source.run(repeatCall(chooseSize({ small: 1100, full: 1500 }), `'set','key'..i,i`));
    await getTarget().redis.ask('MSET left-over 1 key1 outdated');
    const running = await whileWriting(source, 'redis-7', async () => {
      const started = await startImport(
        source.url,
        ...argv`--notifications --probe --replace --delete`,
      );
      await started.waitFor(/scan: 1 key only in Quorate, deleted: left-over/);
      started.pressEnter();
      await started.waitFor(/a client still writes/);
      return started;
    });
    await source.run('XGROUP CREATE X late 0', 'SELECT 9', 'SET new-database 1');
    await getTarget().cluster.waitFor(
      'the write',
      60_000,
      async () => (await getTarget().redis.ask('GET {redis.db9}new-database')) === '1',
    );
    await source.run('SELECT 0', 'XREADGROUP GROUP late c COUNT 5 STREAMS X >');
    await finishAndVerify(running, source.url);
  });

  itAtFullSize(
    "follows the notifications of selected keys, as the guide's ACL user",
    async function () {
      const { run, url } = await startServer(this, 'redis-7', notifying);
      await run(
        readAclUsers()[1] ?? 'missing',
        'SET user:0 1',
        'SELECT 3',
        'MSET user:1 1 user:2 1 other 1',
        'SETEX user:expiring 9000 1',
      );
      const { redis } = getTarget();
      await redis.ask('MSET user:old 1 user:expiring 1 spared 1');
      const running = await startImport(
        `${url.replace('//', '//import:password@')}/3`,
        ...argv`--notifications --match user:* --replace --delete --partial`,
      );
      await run('RENAME user:1 user:3', 'RENAME user:2 unselected', 'SELECT 0', 'SET user:4 1');
      running.pressEnter();
      await running.expectEnd(
        0,
        /1 key only in Quorate, deleted: user:old\n2 keys in database 0 not copied/,
      );
      expect(await redis.ask('KEYS *')).to.have.members(['user:3', 'user:expiring', 'spared']);
    },
  );

  it('names a failover of the source, and starts over with --replace --delete (D463)', async function () {
    const { quorate, to, cluster } = getTarget();
    const [primary, replica] = [await startServer(this), await startServer(this)];
    await replica.run(`REPLICAOF 127.0.0.1 ${primary.port}`);
    await primary.run('SELECT 4', 'MSET a 1 b 1', 'WAIT 1 0');
    const running = await startImport(replica.url);
    // A replica passes its primary's stream on, which has no further SELECT.
    await primary.run('SET a 2');
    await cluster.waitFor(
      'the write',
      60_000,
      async () => (await getTarget().redis.ask('GET {redis.db4}a')) === '2',
    );
    await replica.run(
      'REPLICAOF NO ONE',
      'CLIENT KILL TYPE replica',
      'SELECT 4',
      'FLUSHDB',
      'SET a 3',
    );
    await running.expectEnd(1, /has failed over or restarted: the import is incomplete/);
    await quorate.expect(argv`redis import ${replica.url} ${to} --follow`, 2, /already has some/);
    const again = await startImport(replica.url, '--replace', '--delete');
    await again.waitFor(/deleted: \{redis.db4\}b/);
    await replica.run('FLUSHDB');
    await again.expectEnd(1, /has executed FLUSHDB/);
  });

  /** Starts a Redis Cluster of two primaries. `push` appends to lists on both. */
  async function startRedisCluster(test: Mocha.Context): Promise<{
    low: Source;
    high: Source;
    push: (count: number) => Promise<unknown>;
  }> {
    const { cluster } = getTarget();
    const [bus, otherBus] = await freePorts(2);
    const start = (port = 0): ReturnType<typeof startServer> =>
      startServer(
        test,
        'redis-7',
        argv`--cluster-enabled yes --cluster-port ${port} --cluster-announce-ip 127.0.0.1 ${notifying}`,
      );
    const [low, high] = [await start(bus), await start(otherBus)];
    await low.run(
      'CLUSTER ADDSLOTSRANGE 0 8191',
      `CLUSTER MEET 127.0.0.1 ${high.port} ${otherBus}`,
    );
    await high.run('CLUSTER ADDSLOTSRANGE 8192 16383');
    for (const { run } of [low, high])
      await cluster.waitFor('Redis Cluster', 60_000, async () =>
        String(await run('CLUSTER INFO')).includes('cluster_state:ok'),
      );
    // These four keys are in the four quarters of the slots.
    const push = (count: number): Promise<unknown> =>
      Promise.all(
        [...'bcda'].map((key, n) =>
          (n < 2 ? low : high).run(repeatCall(count, `'rpush','${key}',i`)),
        ),
      );
    await push(300);
    return { low, high, push };
  }

  it('follows the notifications of a Redis Cluster, and fails once a slot moves', async function () {
    const { low, high, push } = await startRedisCluster(this);
    const running = await startImport(low.url, '--notifications', '--probe');
    await push(5);
    await low.run('MSET {b}1 1 {b}2 2');
    await finishAndVerify(running, low.url);
    const again = await startImport(low.url, '--notifications', '--replace');
    const id = String(await high.run('CLUSTER MYID'));
    for (const { run } of [high, low]) await run(`CLUSTER SETSLOT 1 NODE ${id}`);
    again.pressEnter();
    await again.expectEnd(1, /has moved slots or failed over/);
  });

  it(`keeps pending entries when it lags behind a deletion of ${describeServer('redis-8')}`, async function () {
    const { run, url } = await startServer(this, 'redis-8');
    await run(...listLargeValues(200), 'XGROUP CREATE X g 1');
    const running = await startImport(url);
    // The message is larger than a round, so the first round ends before the deletion.
    const filler = repeatCall(1, `'publish','c',string.rep('x',17e6)`);
    await run(
      'MULTI',
      'XADD X * f v',
      filler,
      'XDELEX X ACKED IDS 2 1 2',
      'XREADGROUP GROUP g c STREAMS X >',
      'EXEC',
    );
    await finishAndVerify(running, url);
  });

  it(`copies a stream once at the end if ${describeServer('redis-8')} has trimmed it with ACKED (D829)`, async function () {
    const { run, url } = await startServer(this, 'redis-8');
    // Each of the stream's three blocks in Redis has one acknowledged entry.
    await run(
      repeatCall(300, `'xadd','X',i,'f',i`),
      'XGROUP CREATE X g 0',
      'XREADGROUP GROUP g c STREAMS X >',
      'XACK X g 50 150 250',
      ...'added capped approximate deleted replaced acked data'
        .split(' ')
        .map((key) => `COPY X ${key}`),
    );
    const running = await startImport(url);
    await run(
      'XTRIM X MAXLEN 290 ACKED',
      'XADD added acked maxlen 290 * f v',
      'XADD capped NOMKSTREAM MAXLEN = 290 ACKED * f v',
      'XTRIM approximate MINID ~ 290 ACKED',
      'XTRIM deleted MAXLEN 290 ACKED',
      'XTRIM replaced MAXLEN 290 ACKED',
      // Neither a key nor a field nor a value of that name is the policy.
      'XTRIM acked MAXLEN 290',
      'XADD data MAXLEN 290 * acked acked',
    );
    const countDumps = async (): Promise<number> =>
      Number(/cmdstat_dump:calls=(\d+)/.exec(String(await run('INFO commandstats')))?.[1] ?? 0);
    await running.waitFor(/, 8 updates/);
    expect(await countDumps()).to.equal(0);
    // A round copies these two streams, so they need no copy at the end.
    await run('DEL deleted', 'COPY data replaced REPLACE');
    await running.waitFor(/, 10 updates/);
    await run('CONFIG RESETSTAT');
    running.pressEnter();
    await running.expectEnd(0, /14 updates since the snapshot/);
    expect(await countDumps()).to.equal(4);
    await verify(url);
  });

  it("follows over mutual TLS, as the guide's ACL user", async function () {
    const { run, url, tlsAddress, certificates } = await enableTls(await startServer(this));
    await run(readAclUsers()[0] ?? 'missing', ...listLargeValues(200));
    const secureUrl = `rediss://import:password@${tlsAddress}`;
    const { quorate, to, directory } = getTarget();
    await quorate.expect(
      argv`redis import ${secureUrl} ${to} --source-tls ${directory}`,
      2,
      /--source-tls: no such file: .*ca.crt/,
    );
    const running = await startImport(secureUrl, '--source-tls', certificates);
    await run('CLIENT KILL TYPE replica', 'XGROUP CREATE X g 0', 'HSET H f v', 'SETEX a 9000 1');
    await finishAndVerify(running, url);
  });

  it('fails when more writes wait than --queue-size allows', async function () {
    const { run, url } = await startServer(this);
    const running = await startImport(url, '--queue-size', '1KiB');
    await run(`SET a ${'x'.repeat(5000)}`);
    await running.expectEnd(1, /more than 1(\.0)? KiB of writes behind the source: .*--queue-size/);
  });

  it('names both remedies if the source does not allow PSYNC', async function () {
    const { quorate, to } = getTarget();
    const { url } = await startServer(this, 'redis-7', ['--rename-command', 'PSYNC', '']);
    await quorate.expect(
      argv`redis import ${url} ${to} --follow`,
      1,
      /--follow needs PSYNC.*--psync-command.*--notifications/,
    );
  });

  // Mocha runs this suite after the tests above.
  describe('on three nodes', () => {
    const getReplicatedTarget = useTarget({ nodes: 3, shards: 4 });
    before(() => {
      getTarget = getReplicatedTarget;
    });

    itAtFullSize(
      'follows all primaries of a Redis Cluster, while a node of Quorate is killed',
      async function () {
        const { cluster } = getTarget();
        const { low, push } = await startRedisCluster(this);
        const running = await startImport(low.url);
        const writer = setInterval(() => void push(1), writeIntervalMs);
        try {
          await running.waitFor(/, [1-9]\d* updates/);
          await cluster.kill(2);
        } finally {
          clearInterval(writer);
        }
        await push(1);
        await finishAndVerify(running, low.url);
        cluster.startNode(2);
      },
    );
  });
});
