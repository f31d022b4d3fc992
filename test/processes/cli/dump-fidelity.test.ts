import { join } from 'node:path';
import { Readable } from 'node:stream';
import { expect } from 'chai';
import { formatDumpLine, loadDump } from '../../../src/cli/kv/load-dump.js';
import { parsePort } from '../../../src/testing/ports.js';
import { laterMs } from '../../rdb/samples.js';
import { RedisClient } from '../../support/redis-client.js';
import { bytes, shareCluster, text } from '../support/fixture.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';

/** A stream of this length takes several lines of a dump, so it is read with XRANGE, XINFO and XPENDING. */
const length = 300;

const fillStream = (key: string): string[] => [
  ...Array.from({ length }, (_, n) => `XADD ${key} ${n + 1}-0 field a-value-of-some-length`),
  `XGROUP CREATE ${key} g 0`,
  `XREADGROUP GROUP g ann STREAMS ${key} >`,
];

describe('kv dump followed by kv load', function () {
  this.timeout(120_000);
  const withCluster = shareCluster({ nodes: 1, shards: 2, redis: true });

  /** Dumps, deletes and loads the keys, and expects the same replies to the queries as before. */
  function expectRoundTrip(
    writes: readonly string[],
    queries: readonly string[],
    pinnedKey?: string,
  ): Promise<void> {
    return withCluster(async ({ cluster, directory }) => {
      const redis = new RedisClient(parsePort(cluster.node(1).redisPlainAddress ?? ''));
      const [quorate, file] = [new QuorateCommand(cluster.endpoints), join(directory, 'dump')];
      try {
        expect((await redis.askAll(writes)).filter((reply) => /^-/.test(String(reply)))).to.eql([]);
        if (pinnedKey !== undefined)
          await quorate.expect(`slot pin ${pinnedKey} --shard 1 --wait`, 0, /pin/);
        const expected = await redis.askAll(queries);
        const deleteKeys = `DEL ${((await redis.ask('KEYS *')) as string[]).join(' ')}`;
        await quorate.expect(argv`kv dump ${file} --timeout 45s`, 0, /records dumped/);
        await redis.ask(deleteKeys);
        await quorate.expect(argv`kv load ${file} --timeout 45s`, 0, /records loaded/);
        expect(await redis.askAll(queries)).to.deep.equal(expected);
        await redis.ask(deleteKeys);
      } finally {
        redis.close();
      }
    });
  }

  it('D749: keeps expiry times to the millisecond, even if a key of the slot is pinned', () => {
    const keys = ['string', '{t}pinned', '{t}string', '{t}hash'];
    const writes = keys.flatMap((key, at) => [
      key.endsWith('hash') ? `HSET ${key} f v` : `SET ${key} v`,
      `PEXPIREAT ${key} ${laterMs + at}`,
    ]);
    const queries = keys.map((key) => `PEXPIRETIME ${key}`);
    return expectRoundTrip(writes, queries, '{t}pinned');
  });

  it('D749: keeps the times of the consumers and pending entries of a large stream', () =>
    expectRoundTrip(
      [...fillStream('jobs'), 'XCLAIM jobs g bob 0 7-0 TIME 1000'],
      ['XINFO STREAM jobs FULL COUNT 0'],
    ));

  it('keeps the last line of a key, also if only that one has an expiry', () =>
    withCluster(async ({ client }) => {
      const key = bytes('twice');
      const items = [
        { key, value: bytes('first') },
        { key, value: bytes('second'), expiresAtMs: laterMs },
      ];
      await loadDump(client, Readable.from([bytes(items.map(formatDumpLine).join('\n'))]));
      expect(text((await client.get({ key })).kv?.value)).to.equal('second');
      await client.delete({ key });
    }));

  it("keeps pending entries above a large stream's last id", () =>
    expectRoundTrip(
      [...fillStream('rewound'), 'XTRIM rewound MAXLEN 0', 'XSETID rewound 9-0'],
      ['XPENDING rewound g'],
    ));
});
