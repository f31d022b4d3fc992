import { expect } from 'chai';
import { MiB } from '../../../src/runtime/bytes.js';
import { itWithAllCases } from '../../support/cases.js';
import { ShardRedis } from '../support/shard-redis.js';
import { expectReplies } from '../support/expect-replies.js';
import { expectSameReplies } from '../support/random-commands.js';
import { findServer, RealRedis } from '../support/real-redis.js';

const words = {
  key: ['a', 'b', 'c'],
  value: ['x', 'y', ''],
  other: ['GET key', 'PEXPIRETIME key', 'SET key value', 'RPUSH c x', 'DEL key'],
  option: ['NX', 'XX', 'ttl', 'ttl'],
  ttl: ['KEEPTTL', 'PXAT 9000000000000', 'EXAT 8000000000', 'EX 0', 'x'],
  condition: ['IFEQ value', 'ifne value', 'IFDEQ hash', 'IFDNE hash'],
  hash: ['eaf06c6480b2cd11', 'EAF06C6480B2CD11'],
};

const commandsByServer = {
  'redis-8': [
    'SET key value option* condition* ttl*',
    'SET key value condition GET',
    'SET key value IFEQ',
    'DELEX key condition*',
    'DIGEST key',
    'DELEX key IFDEQ short',
    'MSETEX 2 key value key value option*',
    'MSETEX 2 key value',
    'MSETEX 0 key value',
  ],
  'valkey-9': [
    'SET key value IFEQ value option*',
    'SET key value GET IFEQ value',
    'DELIFEQ key value',
    'MSETEX 1 key value option*',
  ],
};

describe('conditional writes of Redis strings', () => {
  it('replace or delete a value only if it is the expected one', () =>
    expectReplies([
      ['SET lock ann IFEQ ann', null],
      ['SET lock ann IFNE bob', 'OK'],
      ['SET lock bob IFEQ bob GET', 'ann'],
      ['DELEX lock IFEQ bob', 0],
      ['DELIFEQ lock bob', 0],
      ['SET lock bob IFEQ ann', 'OK'],
      ['DELIFEQ lock bob', 1],
    ]));

  it('compare a large string by the digest that Redis computes', () =>
    expectReplies([
      ['SETRANGE large 600000 x', 600001],
      ['DIGEST large', '8e7bfb82d82f4ebd'],
      ['DELEX large IFDEQ 8e7bfb82d82f4ebd', 1],
    ]));

  itWithAllCases('compare a string that is stored in chunks', async function () {
    this.timeout(60_000);
    const redis = await ShardRedis.open(
      {},
      {},
      { argumentBytesMax: 32 * MiB, commandBytesMax: 64 * MiB },
    );
    const client = redis.client();
    const large = 'v'.repeat(5 * MiB);
    try {
      for (const [command, reply] of [
        ['SETRANGE k 600000 x', 600001],
        ['DIGEST k', '8e7bfb82d82f4ebd'],
        [`SET k ${large}a IFDEQ 8e7bfb82d82f4ebd`, 'OK'],
        [`DELIFEQ k ${large}b`, 0],
        [`SET k small IFEQ ${large}a`, 'OK'],
        ['GET k', 'small'],
      ] as const)
        expect(await client.ask(command), command.slice(0, 20)).to.equal(reply);
    } finally {
      await redis.close();
    }
  });

  it('set all keys of MSETEX or none', () =>
    expectReplies([
      ['MSETEX 2 a 1 b 2 NX PXAT 9000000000000', 1],
      ['MSETEX 2 c 3 b 4 NX', 0],
      ['MSETEX 2 a 5 c 6 XX', 0],
      ['MSETEX 2 b 7 d 8 KEEPTTL', 1],
      ['MGET a b c d', ['1', '7', null, '8']],
      ['PEXPIRETIME b', 9000000000000],
    ]));

  for (const server of ['redis-8', 'valkey-9'] as const)
    it(`give the same replies as the redis-server of conda-forge, ${server}`, async function () {
      this.timeout(60_000);
      const program = findServer(server);
      if (program === undefined) this.skip();
      const real = await RealRedis.start([], program);
      const commands = commandsByServer[server].flatMap((command) => [command, 'other']);
      try {
        await expectSameReplies(real, { seed: 1, count: 1000, commands, words });
      } finally {
        real.close();
      }
    });
});
