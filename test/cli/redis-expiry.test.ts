import { expect } from 'chai';
import { RedisConnection } from '../../src/cli/redis/connection.js';
import { fieldExpiryMsMax } from '../../src/cli/redis/expiry.js';
import { parseRedisUrl } from '../../src/cli/redis/redis-commands.js';
import { RedisStore } from '../../src/cli/redis/store.js';
import { mayHaveVanished, type RedisValue } from '../../src/cli/redis/value.js';
import { buildAddCommands } from '../../src/cli/kv/collection-steps.js';
import { toBytes, type Element } from '../../src/rdb/format.js';
import * as stored from '../../src/shard/values/hash-value.js';
import { describeServer, useServers } from '../processes/redis/import/support.js';
import { laterMs } from '../rdb/samples.js';

const key = Buffer.from('h');
const toFields = (...fields: readonly string[]): Element[] =>
  fields.map((field) => field.split(' ').map(toBytes));
const toHash = (...fields: readonly string[]): RedisValue => ({
  type: 'hash',
  expiresAtMs: 0,
  firstBatch: toFields(...fields),
  laterBatches: undefined,
});

describe('expiry times in an import', () => {
  const startServer = useServers();

  it('are clamped to the same limit as in a node', () => {
    expect(fieldExpiryMsMax).to.equal(stored.fieldExpiryMsMax);
  });

  it('excuse a missing hash only if all its fields may have expired', () => {
    expect(mayHaveVanished(toHash('a 1 5', `b 2 ${Date.now()}`))).to.equal(true);
    expect(mayHaveVanished(toHash('a 1 5', `b 2 ${laterMs}`))).to.equal(false);
    expect(mayHaveVanished(toHash('a 1 5', 'b 2'))).to.equal(false);
  });

  it('take one command for all fields that expire at the same time', () => {
    const commands = buildAddCommands(key, 'hash', toFields('a 1 7', 'b 2', 'c 3 8', 'd 4 7'));
    expect(commands.slice(1).map((argv) => argv.join(' '))).to.deep.equal([
      'HPEXPIREAT h 7 FIELDS 2 a d',
      'HPEXPIREAT h 8 FIELDS 1 c',
    ]);
  });

  it(`hide only the fields that expire during a comparison (D613), on ${describeServer('redis-8')}`, async function () {
    const { url } = await startServer(this, 'redis-8');
    const store = new RedisStore(await RedisConnection.open(parseRedisUrl(url, 30_000)));
    const [lasting, permanent] = [`b 2 ${laterMs}`, 'c 3'];
    try {
      // A scan may return a field twice.
      await store.write(key, toHash(lasting, permanent, lasting), true);
      // The field `a` was read from the source, and has expired since.
      for (const [fields, result] of [
        [[lasting, permanent], 'equal'],
        [['a 1 5', lasting, permanent], 'equal'],
        [['a 1 5', lasting], 'different'],
        [['a 1 5', permanent], 'different'],
        [[permanent], 'different'],
        [[lasting, 'c 3 5'], 'different'],
        [['b 2', permanent], 'different'],
        [[`a 1 ${laterMs}`, lasting, permanent], 'different'],
      ] as const)
        expect(await store.compare(key, toHash(...fields)), fields.join()).to.equal(result);
    } finally {
      store.connection.close();
    }
  });
});
