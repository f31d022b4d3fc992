import { expect } from 'chai';
import { Redis } from 'ioredis';
import { packCollection } from '../../../src/resp/commands/generic/dump-codec.js';
import { loadString } from '../../../src/resp/commands/support/strings.js';
import { getValueType, isString } from '../../../src/shard/values/value.js';
import { laterMs, listSampleCommands, sampleServers } from '../../rdb/samples.js';
import { describeServer, useServers } from '../../processes/redis/import/support.js';
import { MemoryRedis } from '../support/memory-redis.js';

/** Version 0.4.0 has dumped these payloads after `recordedCommands`. They are in base64, by key. */
const recordedPayloads = {
  string: 'c3RyaW5nIHjQKYTt',
  hash: 'aGFzaCABZgF2sY7KDQ==',
  list: 'bGlzdCABYQFiVAaArA==',
  set: 'c2V0IAFtm657fg==',
  zset: 'enNldCA/+AAAAAAAAAFtDEz6QQ==',
  expiring: 'ZXhwaXJpbmctaGFzaCABZgF2AAAAAAAAAAABZwF3QqBe85sgAAAv0NUW',
  stream:
    'c3RyZWFtIFAAAAAAAAEAAAAAAAAAAQAAAAAAAAABAAAAAAAAAAEAAAAAAAAAAQAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAQAAAAAAAQAAAAAAAAAAAAAAAhcBAAAAAAAAAAAAAAAAAAEAAAAAAAAAAQQBZgF2AgJnOgAAAAAAAQAAAAAAAAABAAAAAAAAAAEAAAAAAAAAAQAAAAAAAQAAAAAAAQAAAAAAAAABAAAAAAAAAAEJAwAAAAAAAQFjIgAAAAAAAgGLz+VoAAAAAAAAAQAAAAAAAAABAAAAAAAAAAEYAwAAAAAAAQIAAAAAAAAAAQAAAAAAAAABFQAAAAAAAgGLz+VoAAAAAAAAAAABYx4DAAAAAAABAwAAAAAAAgAAAAAAAAABAAAAAAAAAAEAm+SvTg==',
};
const recordedCommands = [
  'SET string x',
  'HSET hash f v',
  'RPUSH list a b',
  'SADD set m',
  'ZADD zset 1.5 m',
  'HSET expiring f v g w',
  `HPEXPIREAT expiring ${laterMs} FIELDS 1 g`,
  'XADD stream 1-1 f v',
  'XGROUP CREATE stream g 0',
  'XREADGROUP GROUP g c STREAMS stream >',
];

async function runAll(redis: MemoryRedis, commands: readonly string[]): Promise<void> {
  for (const command of commands) expect(String(await redis.ask(command))).not.to.match(/^-[A-Z]/);
}

async function dump(redis: MemoryRedis, key: string): Promise<Buffer> {
  return Buffer.from(String(await redis.ask(`DUMP ${key}`)), 'latin1');
}

async function restore(redis: MemoryRedis, key: string, payload: Buffer): Promise<void> {
  const words = ['RESTORE', key, '0'].map((word) => Buffer.from(word));
  expect(String(await redis.send([...words, payload]))).to.equal('+OK\r\n');
}

/** Encodes every stored detail of a value, without the codec of Redis' format. */
async function encodeStored(redis: MemoryRedis, key: string): Promise<readonly unknown[]> {
  const { value } = redis.find(key) ?? expect.fail(`${key} is missing`);
  return [getValueType(value), await (isString(value) ? loadString(value) : packCollection(value))];
}

describe('the formats of DUMP', () => {
  const startServer = useServers();

  it('include that of earlier releases, which RESTORE still reads', async () => {
    const redis = new MemoryRedis();
    await runAll(redis, recordedCommands);
    for (const [key, base64] of Object.entries(recordedPayloads)) {
      await restore(redis, `${key}2`, Buffer.from(base64, 'base64'));
      expect(await encodeStored(redis, `${key}2`)).to.deep.equal(await encodeStored(redis, key));
      expect(await dump(redis, `${key}2`)).to.deep.equal(await dump(redis, key));
    }
  });

  const group = ['XADD k 1-1 f v', 'XADD k 2-1 g w', 'XGROUP CREATE k g 0'];
  for (const [version, what, commands] of [
    [6, 'a long string', [`SET k ${'x'.repeat(70_000)}`]],
    [6, 'a list', ['RPUSH k a  a']],
    [6, 'a set', ['SADD k a 1']],
    [6, 'a hash', ['HSET k a 1 b 2']],
    [8, 'a sorted set', ['ZADD k -0 a inf b -inf c 0.1 d 5e-324 e']],
    [9, 'a simple stream', ['XADD k 1-1 f v']],
    [10, 'a stream with a deleted entry', ['XADD k 1-1 f v', 'XDEL k 1-1']],
    [10, 'a trimmed stream', ['XADD k 1-1 f v', 'XADD k MAXLEN 1 2-1 f v']],
    [
      10,
      'a stream with pending entries',
      [...group, 'XREADGROUP GROUP g c STREAMS k >', 'XDEL k 1-1'],
    ],
    [
      11,
      'a stream with a consumer that was never active',
      [...group, 'XGROUP CREATECONSUMER k g c'],
    ],
    [12, 'a hash with an expiring field', ['HSET k a 1 b 2', `HPEXPIREAT k ${laterMs} FIELDS 1 b`]],
    [14, 'a stream with an ambiguous back length', [`XADD k 1-1 f ${'x'.repeat(16_378)}`]],
  ] as const)
    it(`D610: give ${what} RDB version ${version}, and lose nothing of it`, async () => {
      const redis = new MemoryRedis();
      await runAll(redis, commands);
      const payload = await dump(redis, 'k');
      expect(payload.readUInt16LE(payload.length - 10)).to.equal(version);
      await restore(redis, 'copy', payload);
      expect(await encodeStored(redis, 'copy')).to.deep.equal(await encodeStored(redis, 'k'));
    });

  it('never let a group have read more entries than were added, which newer servers refuse', async () => {
    const dumpWithEntriesRead = async (count: number): Promise<Buffer> => {
      const redis = new MemoryRedis();
      // Unlike XGROUP SETID, XRESTORE does not limit the count.
      await runAll(redis, [...group, `XRESTORE k GROUP g 2-1 ${count}`]);
      return dump(redis, 'k');
    };
    expect(await dumpWithEntriesRead(3)).to.deep.equal(await dumpWithEntriesRead(2));
    expect(await dumpWithEntriesRead(1)).not.to.deep.equal(await dumpWithEntriesRead(2));
  });

  for (const server of sampleServers)
    it(`include one that ${describeServer(server)} restores`, async function () {
      this.timeout(120_000);
      const { url, run } = await startServer(this, server);
      const redis = new MemoryRedis();
      const commands = listSampleCommands(server).filter(
        (command) =>
          !/^SELECT|elsewhere|PXAT/.test(command) &&
          // Redis 6 lacks the counters of streams, and Valkey encodes expiring fields differently.
          !(server === 'redis-6' && command.startsWith('X')) &&
          !(server === 'valkey-9' && command.startsWith('HPEXPIREAT')),
      );
      const items = Array.from({ length: 20_000 }, (_, n) => n);
      commands.push(`RPUSH long ${items.join(' ')}`, 'XADD simple 1-1 f v', 'XADD simple 2-1 g w');
      await runAll(redis, commands);
      const keys = (await run(...commands, 'KEYS *')) as readonly string[];
      const digest = await run('DEBUG DIGEST');
      await run('FLUSHALL', 'CONFIG SET sanitize-dump-payload yes');
      const client = new Redis(url, { protocol: 2 });
      try {
        for (const key of keys) await client.restore(key, 0, await dump(redis, key));
      } finally {
        client.disconnect();
      }
      expect(await run('DEBUG DIGEST')).to.equal(digest);
    });
});
