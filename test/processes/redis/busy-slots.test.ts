import { expect } from 'chai';
import type { LocalCluster } from '../../../src/testing/local-cluster.js';
import { chooseSize } from '../../support/cases.js';
import { RedisClient } from '../../support/redis-client.js';
import { shareCluster } from '../support/fixture.js';

const keys = ['a', 'b', 'c', 'd', 'e'];
const incrementBoth = "redis.call('incr',KEYS[1]);return(redis.call('incr',KEYS[2]))";
/**
 * Loading Lua for the first scripts stalls all three nodes at once. With a shorter election timeout
 * a leader can then step down, and its writes rightly get the reply UNKNOWN.
 */
const flags = { 'election-ticks': '80', 'redis-flush': 'true' };
const roundsPerFlush = chooseSize({ small: 2, full: 5 });

function connect(cluster: LocalCluster, client: number): RedisClient {
  const { redisPlainAddress } = cluster.node(1 + (client % 3));
  return new RedisClient(Number(redisPlainAddress?.split(':').at(-1)));
}

describe('slots that transactions keep busy', function () {
  this.timeout(120_000);
  const withSharedCluster = shareCluster({ shards: 4, redis: true, flags });

  it('D171: serve single writes and jobs through every node, and lose no update', () =>
    withSharedCluster(async ({ cluster }) => {
      const clients = Array.from({ length: 30 }, (_, n) => connect(cluster, n));
      const counts = new Map(keys.map((key) => [key, 0]));
      const increment = async (
        client: RedisClient,
        line: string,
        ...changed: string[]
      ): Promise<void> => {
        const reply = await client.ask(line);
        expect(reply, `${line}: ${JSON.stringify(reply)}`).to.be.a('number');
        for (const key of changed) counts.set(key, (counts.get(key) ?? 0) + 1);
      };
      const stop = new AbortController();
      // The transactions cross in both directions, and run until the single-slot work is done.
      const transactions = clients.slice(10).map(async (client, n) => {
        const [first = '', second = ''] = [keys[n % 5], keys[(n + 1 + Math.floor(n / 5)) % 5]];
        do await increment(client, `EVAL ${incrementBoth} 2 ${first} ${second}`, first, second);
        while (!stop.signal.aborted);
      });
      const singles = clients.slice(0, 10).map(async (client, n) => {
        const key = keys[n % 5] ?? '';
        const line = n < 5 ? `INCR ${key}` : `EVAL return(redis.call('incr',KEYS[1])) 1 ${key}`;
        for (let count = 0; count < 15; count++) await increment(client, line, key);
      });
      const working = Promise.all(singles).finally(() => {
        stop.abort();
      });
      await Promise.all([working, ...transactions]);
      for (const [key, count] of counts)
        expect(await clients[0]?.ask(`INCRBY ${key} 0`)).to.equal(count);
      for (const client of clients) client.close();
    }));

  it('D291: keep no element through a flush, also in a database that shares its slot', () =>
    withSharedCluster(async ({ cluster }) => {
      const flusher = connect(cluster, 0);
      const movers = keys.map((_, n) => connect(cluster, n));
      await flusher.ask(`DEL ${keys.join(' ')}`);
      for (const [database, flush] of [
        [0, 'FLUSHALL'],
        [0, 'FLUSHDB'],
        [1, 'FLUSHDB'],
      ] as const) {
        // This key of database 0 lies in the slot of database 1, which is then flushed key by key.
        await flusher.ask('SET other{redis.db1} kept');
        for (const client of [flusher, ...movers]) await client.ask(`SELECT ${database}`);
        const stop = new AbortController();
        let moveCount = 0;
        const moving = movers.map(async (client, n) => {
          while (!stop.signal.aborted) {
            const reply = await client.ask(`LMOVE ${keys[n]} ${keys[(n + 1) % 5]} LEFT RIGHT`);
            expect(reply).to.be.oneOf(['x', null]);
            if (reply === 'x') moveCount++;
          }
        });
        for (let n = 0; n < roundsPerFlush; n++) {
          moveCount = 0;
          await flusher.ask('RPUSH a x x x');
          await cluster.waitFor('elements move', 20_000, () => Promise.resolve(moveCount > 3));
          expect(await flusher.ask(flush)).to.equal('OK');
          expect(await flusher.ask(`EXISTS ${keys.join(' ')}`), flush).to.equal(0);
        }
        stop.abort();
        await Promise.all(moving);
      }
      await flusher.ask('SELECT 0');
      expect(await flusher.ask('GET other{redis.db1}')).to.equal('kept');
      for (const client of [flusher, ...movers]) client.close();
    }));
});
