import { join } from 'node:path';
import { expect } from 'chai';
import { parsePort } from '../../../src/testing/ports.js';
import { laterMs } from '../../rdb/samples.js';
import { RedisClient } from '../../support/redis-client.js';
import { bytes, shareCluster } from '../support/fixture.js';
import { parseDump } from '../support/point-contents.js';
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
        for (const dump of [argv`kv dump`, argv`kv dump --scan`]) {
          await quorate.expect(argv`${dump} ${file} --timeout 45s`, 0, /records dumped/);
          await redis.ask(deleteKeys);
          // The second load finds every key equal to its line.
          for (let round = 0; round < 2; round++)
            await quorate.expect(argv`kv load ${file} --timeout 45s`, 0, /records loaded/);
          expect(await redis.askAll(queries)).to.deep.equal(expected);
        }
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

  it('D867: dumps the state of one moment while keys are renamed', () =>
    withCluster(async ({ cluster, client }) => {
      const redis = new RedisClient(parsePort(cluster.node(1).redisPlainAddress ?? ''));
      const names = Array.from({ length: 300 }, (_, n) => `job${n}`);
      const padding = 'x'.repeat(4000);
      const renames = names.map((name) => `RENAME ${name}:0 ${name}:1`);
      await redis.askAll(names.map((name) => `SET ${name}:0 ${padding}`));
      // The dump is larger than its pipe, so it has not ended when the keys are renamed.
      let renamed: Promise<unknown> | undefined;
      const dump = argv`kv dump --prefix job --timeout 45s`;
      const { code, out } = await new QuorateCommand(cluster.endpoints).run(
        dump,
        '',
        (text, child) => {
          if (text === '' || renamed !== undefined) return;
          child.stdout?.pause();
          renamed = redis.askAll(renames).finally(() => child.stdout?.resume());
        },
      );
      expect(await renamed).to.deep.equal(names.map(() => 'OK'));
      redis.close();
      expect(code).to.equal(0);
      expect([...parseDump(out).keys()]).to.have.members(names.map((name) => `${name}:0`));
      await Promise.all(names.map((name) => client.delete({ key: bytes(`${name}:1`) })));
    }));

  it("keeps pending entries above a large stream's last id", () =>
    expectRoundTrip(
      [...fillStream('rewound'), 'XTRIM rewound MAXLEN 0', 'XSETID rewound 9-0'],
      ['XPENDING rewound g'],
    ));
});
