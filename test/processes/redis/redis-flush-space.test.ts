import { randomBytes } from 'node:crypto';
import { expect } from 'chai';
import { MiB } from '../../../src/runtime/bytes.js';
import { parseMetrics, valueOf } from '../../support/prometheus-text.js';
import { RedisClient } from '../../support/redis-client.js';
import { bytes, withCluster } from '../support/fixture.js';

describe('the disk space of an idle node after FLUSHALL', function () {
  this.timeout(120_000);
  const flags = { 'engine-memory-mib': '128', 'redis-flush': 'true' };

  // The base level of RocksDB holds 43 MiB here. The client library leaves a session in each slot,
  // so the flush needs one range delete for each value.
  for (const values of [48, 130])
    it(`is freed, with ${values} values of 1 MB in slots that have sessions`, () =>
      withCluster({ nodes: 1, shards: 4, redis: true, flags }, async ({ cluster, client }) => {
        const { httpAddress, redisPlainAddress } = cluster.node(1);
        const readMetric = async (name: string): Promise<number> => {
          const response = await fetch(`http://${httpAddress}/metrics`);
          return valueOf(parseMetrics(await response.text()), `quorate_engine_${name}`);
        };
        for (let n = 0; n < values; n++)
          await client.put({ key: bytes(`k${n}`), value: randomBytes(1e6) });
        await cluster.waitFor(
          'the values are in tables, and compaction has ended',
          30_000,
          async () =>
            (await readMetric('files_bytes')) > 40 * MiB &&
            (await readMetric('compaction_pending_bytes')) === 0,
        );
        const redis = new RedisClient(Number(redisPlainAddress?.split(':').at(-1)));
        const reply = await redis.ask('FLUSHALL');
        redis.close();
        expect(reply).to.equal('OK');
        await cluster.waitFor(
          'the tables are freed',
          30_000,
          async () => (await readMetric('files_bytes')) < MiB,
        );
      }));
});
