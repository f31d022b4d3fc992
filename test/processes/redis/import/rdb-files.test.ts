import { expect } from 'chai';
import { copyFileSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { gzipSync } from 'node:zlib';
import { freePorts, parsePort } from '../../../../src/testing/ports.js';
import {
  appendChecksum,
  hasFieldExpiry,
  laterMs,
  listSampleCommands,
  locateSample,
  readSample,
} from '../../../rdb/samples.js';
import { chooseSize, itAtFullSize } from '../../../support/cases.js';
import { argv } from '../../support/quorate-command.js';
import {
  chooseServers,
  describeServer,
  listLargeValues,
  repeatCall,
  useServers,
  useTarget,
} from './support.js';

/**
 * An export reads a collection of 10,000 elements or more in pages, and a hash differently from the
 * other types. At the small size, only the hash and the list are that long.
 */
const longValues: readonly string[] = chooseSize({
  small: [
    ...listLargeValues(300),
    repeatCall(10_100, `'hset','H','m'..i,i`),
    repeatCall(9800, `'rpush','L',i`),
  ],
  full: listLargeValues(11_000),
});

describe('RDB files', function () {
  this.timeout(180_000);
  const [getTarget, startServer] = [
    useTarget({ nodes: chooseSize({ small: 1, full: 3 }), shards: 4 }),
    useServers(),
  ];

  // At the small size, the encodings of Redis 6 arrive only as payloads, in the next test.
  for (const server of chooseServers('redis-8', 'valkey-9'))
    it(`are imported from and exported to ${describeServer(server)}`, async function () {
      const { quorate, to } = getTarget();
      const { run, url, file } = await startServer(this, server, [
        '--maxmemory-policy',
        server === 'redis-6' ? 'allkeys-lru' : 'allkeys-lfu',
      ]);
      await run(...listSampleCommands(server), 'SAVE');
      if (process.env['REWRITE'] === '1') copyFileSync(file, locateSample(server));
      await run(
        ...(server === 'redis-8' ? longValues : listLargeValues(300)),
        'PFADD sketch a b c',
      );
      if (hasFieldExpiry(server))
        await run(`HPEXPIREAT H ${laterMs} FIELDS 1 m7`, 'SETRANGE big 5000000 x');
      // The streams of an export need Redis 7.
      if (server === 'redis-6') await run('DEL stream X');
      const digest = await run('SAVE', 'DEBUG DIGEST');
      await quorate.expect(
        argv`redis import ${file} ${to}`,
        0,
        /^\d+ keys copied\n.* was saved \d+ s ago, at [\d-]+T[\d:]+Z\n$/,
      );
      await quorate.expect(argv`redis import ${url} ${to} --verify-only`, 0, /^\d+ keys equal\n$/);

      const flavour = server === 'valkey-9' ? ['--valkey'] : [];
      await quorate.expect(argv`redis export ${file} ${flavour}`, 0, /^\d+ keys exported/);
      await run('CONFIG SET sanitize-dump-payload yes', 'DEBUG RELOAD NOSAVE');
      expect(await run('DEBUG DIGEST')).to.equal(digest);
      // The digest covers neither the groups of streams nor the times of expiries.
      await quorate.expect(argv`redis import ${url} ${to} --verify-only`, 0, /^\d+ keys equal\n$/);
    });

  // Payloads have the encodings of files. Redis 6 has the oldest ones.
  for (const server of chooseServers('redis-6'))
    it(`arrive as payloads through MIGRATE of ${describeServer(server)}`, async function () {
      const { quorate, to, plainPort, redis } = getTarget();
      const { run, url } = await startServer(this, server);
      await run(...listSampleCommands(server), ...listLargeValues(300), 'PERSIST \xfe{');
      const keys = (await run('KEYS *')) as readonly string[];
      await run(`MIGRATE 127.0.0.1 ${plainPort}  0 60000 COPY KEYS ${keys.join(' ')}`);
      expect(await redis.ask('DBSIZE')).to.equal(keys.length);
      await quorate.expect(
        argv`redis import ${url}/0 ${to} --verify-only --partial`,
        0,
        /^\d+ keys equal\n/,
      );
    });

  it('change nothing if they are damaged, and may be gzipped (D460)', async function () {
    const { quorate, to, redis, directory } = getTarget();
    const { run, file } = await startServer(this);
    await run(repeatCall(4200, `'set','k'..i,'value'`), 'SAVE');
    const [good, path] = [readFileSync(file), join(directory, 'a dump')];
    await redis.ask('SET mine 1');
    for (const [bytes, cause] of [
      [good.subarray(0, -20), /a dump: the data is truncated/],
      [Buffer.from(good).fill('V', good.length - 10, good.length - 9), /the checksum is wrong/],
      [gzipSync(good).subarray(0, -4), /gzip data is truncated/],
    ] as const) {
      writeFileSync(path, bytes);
      await quorate.expect(argv`redis import ${path} ${to} --replace --delete`, 1, cause);
      expect(await redis.ask('KEYS *')).to.deep.equal(['mine']);
    }
    writeFileSync(path, gzipSync(readSample('redis-7')));
    const shown = await quorate.inTerminal(argv`redis import ${path} ${to}`);
    expect(shown).to.match(/checking .* 100%.*copying .* 100% \| 40 keys.*40 keys copied/s);
  });

  it('are refused if they are the base of an append-only file, unless the user accepts that (D611)', async () => {
    const { quorate, to, redis, directory } = getTarget();
    const path = join(directory, 'base.rdb');
    const properties = '\xfa\x05ctime\x0a1000000000\xfa\x08aof-base\xc0\x01';
    writeFileSync(path, appendChecksum('REDIS0012', properties, '\x00\x01k\x01v\xff'));
    const line = argv`redis import ${path} ${to}`;
    await quorate.expect(line, 2, /saved \d+ d ago, at 2001-09-09T01:46:40Z\n.*run BGSAVE/);
    expect(await redis.ask('DBSIZE')).to.equal(0);
    await quorate.expect([...line, '--partial'], 0, /^1 key copied\nthe writes after this base/);
  });

  it('lose only the key that Quorate refuses in a batch, and name it (D614)', async () => {
    const { quorate, to, redis, directory } = getTarget();
    const path = join(directory, 'refused.rdb');
    const records = [
      '\x00\x04{a}1\x01v\x02\x04{a}2\x01\x01m',
      // The listpack is damaged, so its command fails while the transaction runs.
      '\x10\x04{a}3\x03bad',
      // The key is too long, so its command aborts the transaction.
      `\x00\x53\x88{b}${'k'.repeat(4997)}\x01v\x00\x04{b}1\x01v\x01\x04{b}2\x01\x01e`,
      `\xfc\x01${'\0'.repeat(7)}\x00\x04{b}3\x01v`,
    ];
    writeFileSync(path, appendChecksum('REDIS0012', ...records, '\xff'));
    const report = /^4 keys copied\n1 key already expired\n.*was last modified/s;
    const { out } = await quorate.expect(argv`redis import ${path} ${to}`, 3, report);
    expect(out).to.match(/^1 key not copied, unreadable: \{a\}3 \(a listpack is damaged\)$/m);
    expect(out).to.match(/^1 key not copied, refused: \{b\}k/m);
    expect(await redis.ask('KEYS *')).to.have.members(['{a}1', '{a}2', '{b}1', '{b}2']);
  });

  itAtFullSize(
    `keep the farthest expiry times of ${describeServer('valkey-9')}, as a scan does`,
    async function () {
      const { quorate, to, redis } = getTarget();
      const { run, url, file } = await startServer(this, 'valkey-9');
      const never = '9223372036854775807';
      await run(
        `SET long 1 PXAT ${never}`,
        `SET safe 1 PX ${Number.MAX_SAFE_INTEGER}`,
        'HSET hash a 1 b 2',
        `HPEXPIREAT hash ${never} FIELDS 1 a`,
        `PEXPIREAT hash ${never}`,
        repeatCall(2100, `'rpush','list',string.rep('x',10)`),
        `PEXPIREAT list ${never}`,
        'SAVE',
      );
      for (const [source, other] of [
        [file, url],
        [url, file],
      ]) {
        await redis.ask('FLUSHALL');
        await quorate.expect(argv`redis import ${source} ${to}`, 0, /^4 keys copied/);
        await quorate.expect(argv`redis import ${other} ${to} --verify-only`, 0, /^4 keys equal/);
      }
    },
  );

  it('overwrite and delete only when told to, and only the selected keys', async () => {
    const { quorate, to, redis } = getTarget();
    const line = argv`redis import ${locateSample('redis-7')} ${to}`;
    const some = [...line, '--match', 'hash:*'];
    await redis.askAll(['SET hash:small mine', 'SET hash:extra mine', 'SET other mine']);
    await quorate.expect(
      some,
      3,
      /^1 key copied\n1 key different, --replace copies them: hash:small\n/,
    );
    await quorate.expect([...some, '--verify-only'], 3, /^1 key equal\n1 key missing/);
    await quorate.expect([...some, '--replace', '--delete'], 0, /deleted: hash:extra\n/);
    expect(await redis.ask('KEYS *')).to.have.members(['hash:small', 'hash:plain', 'other']);
    await quorate.expect(argv`${line} --match none --delete`, 1, /the source has none/);
    await quorate.expect(
      argv`${line} --from-database 3 --to-database 5`,
      3,
      /39 keys in database 0 not copied/,
    );
    expect(await redis.ask('GET {redis.db5}elsewhere')).to.equal('1');
  });

  it(`report all that Quorate cannot store from ${describeServer('redis-8')}`, async function () {
    const { quorate, to, redis } = getTarget();
    const { run, file } = await startServer(this, 'redis-8', ['--databases', '32']);
    await run(
      'VADD vectors VALUES 2 1 2 e',
      'ARSET array 0 text 1 3.5',
      'XADD s 1-1 a 1',
      'XADD s IDMP producer id * a 2',
      'XGROUP CREATE s g 0',
      'XREADGROUP GROUP g c STREAMS s >',
      'XNACK s g FAIL IDS 1 1-1',
      'SETRANGE huge 70000000 x',
      "FUNCTION LOAD #!lua\tname=l\nredis.register_function('f',function()end)",
      'SELECT 20',
      'SET far 1',
      'SAVE',
    );
    const { out } = await quorate.expect(
      argv`redis import ${file} ${to} --partial`,
      3,
      /differ in 3 keys/,
    );
    expect(out.trimEnd().split('\n')).to.have.members([
      '1 key copied',
      '1 key not copied, module type vectorset: vectors',
      '1 key not copied, type array: array',
      '1 key not copied, too large: huge (it has a string of 70000001 bytes)',
      '1 key in database 20 not copied',
      'Redis functions not copied',
      'the records of XADD IDMP not copied',
    ]);
    expect(await redis.ask('XAUTOCLAIM s g d 3600000 - JUSTID')).to.deep.equal([
      '0-0',
      ['1-1'],
      [],
    ]);
  });

  describe('on three nodes', () => {
    const getReplicatedTarget = useTarget({ nodes: 3, shards: 4 });

    it('are imported through the next endpoint if the first is down', async () => {
      const { quorate, cluster } = getReplicatedTarget();
      const ports = [...(await freePorts(1)), parsePort(cluster.node(2).redisAddress ?? '')];
      // The command derives each Redis port from a client port.
      const [down, up] = ports.map((port) => `127.0.0.1:${port + 21}`);
      const line = argv`redis import ${locateSample('redis-7')} --match hash:* -e`;
      await quorate.expect([...line, `${down},${up}`], 0, /^2 keys copied/);
      await quorate.expect([...line, `${down}`], 1, /ECONNREFUSED.*name a node with --endpoints/);
    });

    it('are imported completely although a node is killed', async function () {
      const { quorate, to, redis, cluster } = getReplicatedTarget();
      const { run, file } = await startServer(this);
      // Each hash tag gets its own transaction, so both sizes take about 125 round trips in turn.
      const { count, tags, concurrency } = chooseSize({
        small: { count: 2000, tags: 500, concurrency: 4 },
        full: { count: 20_000, tags: 2000, concurrency: 16 },
      });
      await run(
        repeatCall(count / 2, `'set','{'..(i%${tags})..'}s'..i,i`),
        repeatCall(count / 2, `'sadd','{'..(i%${tags})..'}m'..i,i`),
        'SAVE',
      );
      const running = quorate.expect(
        argv`redis import ${file} ${to} --concurrency ${concurrency}`,
        0,
        new RegExp(`^${count / 1000},000 keys`),
      );
      const hasKeys = async (): Promise<boolean> => Number(await redis.ask('DBSIZE')) > 0;
      await Promise.all([
        running,
        cluster.waitFor('the first keys', 60_000, hasKeys).then(() => cluster.kill(2)),
      ]);
      expect(await redis.ask('DBSIZE')).to.equal(count);
    });
  });
});
