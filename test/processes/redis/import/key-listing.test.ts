import { expect } from 'chai';
import { RedisConnection } from '../../../../src/cli/redis/connection.js';
import { toStoredPattern } from '../../../../src/cli/redis/key-selection.js';
import { parseRedisUrl } from '../../../../src/cli/redis/redis-commands.js';
import { RedisStore } from '../../../../src/cli/redis/store.js';
import { commandTimeoutMs } from '../../../../src/router/calls/command-deadline.js';
import { parsePort } from '../../../../src/testing/ports.js';
import { useTarget } from './support.js';

describe("an import's listing of the keys in Quorate", function () {
  this.timeout(180_000);
  const getTarget = useTarget({ nodes: 3, shards: 4 });

  it('sees a database that another client has filled since the last INFO', async () => {
    const { plainPort, redis } = getTarget();
    const connection = await RedisConnection.open(
      parseRedisUrl(`redis://127.0.0.1:${plainPort}`, 30_000),
    );
    try {
      for (const database of [1, 2, 3]) {
        await redis.askAll([`SELECT ${database}`, 'SET a 1', 'SELECT 0']);
        expect((await connection.readInfoOfPrimaries()).join()).to.contain(`db${database}:keys=1,`);
      }
    } finally {
      connection.close();
    }
  });

  it('is complete although the node that serves it is killed', async () => {
    const { cluster, redis } = getTarget();
    const [tagCount, keysPerTag] = [60, 100];
    const writes = Array.from({ length: tagCount }, (_, tag) =>
      ['MSET', ...Array.from({ length: keysPerTag }, (_, at) => `{${tag}}${at} 1`)].join(' '),
    );
    await redis.askAll([...writes, 'SELECT 1', 'MSET a 1 b 1']);
    const connection = await RedisConnection.open({
      ...parseRedisUrl(`redis://${cluster.node(1).redisAddress}`, 30_000),
      commandDeadlineMs: commandTimeoutMs,
    });
    const store = new RedisStore(connection);
    try {
      const [serving] = connection.listPrimaryAddresses() ?? [];
      const victim = [1, 2, 3].find(
        (node) => parsePort(cluster.node(node).redisAddress ?? '') === serving?.port,
      );
      const found = new Set<string>();
      for await (const page of store.keys()) {
        if (found.size === 0) await cluster.kill(victim ?? 0);
        for (const key of page) found.add(String(key));
      }
      expect(found.size).to.equal(tagCount * keysPerTag);

      const numbered: Buffer[] = [];
      for await (const page of store.keys(toStoredPattern(1, undefined))) numbered.push(...page);
      expect(numbered).to.have.length(2);
      expect(await connection.readInfoOfPrimaries()).not.to.have.length(0);
    } finally {
      connection.close();
    }
  });
});
