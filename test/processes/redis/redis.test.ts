import { Readable } from 'node:stream';
import { expect } from 'chai';
import { writeDump, loadDump } from '../../../src/cli/kv/load-dump.js';
import { RedisClient, type RedisValue } from '../../support/redis-client.js';
import {
  bytes,
  leaderOf,
  text,
  shareCluster,
  withCluster,
  type Fixture,
} from '../support/fixture.js';

function clientsOf({ cluster }: Fixture): readonly RedisClient[] {
  return cluster.nodes.map(
    ({ redisPlainAddress = '' }) => new RedisClient(Number(redisPlainAddress.split(':').at(-1))),
  );
}

/**
 * Reads all keys with SCAN, fetching each page through the next client, whose node has not issued
 * the cursor.
 */
async function scanned(
  clients: readonly (RedisClient | undefined)[],
  pattern: string,
): Promise<string[]> {
  const keys = new Set<string>();
  let cursor: RedisValue = '0';
  for (let page = 0; page === 0 || cursor !== '0'; page++) {
    const client = clients[page % clients.length];
    const reply: RedisValue =
      (await client?.ask(`SCAN ${cursor} MATCH ${pattern} COUNT 7`)) ?? null;
    if (!Array.isArray(reply)) throw new Error(String(reply));
    cursor = String(reply[0]);
    for (const key of reply[1] as readonly string[]) keys.add(key);
  }
  return [...keys];
}

describe('Redis clients of a cluster', function () {
  this.timeout(60_000);
  const withSharedCluster = shareCluster({ nodes: 3, shards: 4, redis: true });
  const withEmptyCluster = (run: (fixture: Fixture) => Promise<void>): Promise<void> =>
    withSharedCluster(async (fixture) => {
      const clients = clientsOf(fixture);
      await clients[0]?.askAll((await scanned(clients, '*')).map((key) => `DEL ${key}`));
      for (const each of clients) each.close();
      await run(fixture);
    });

  it('reach every key through every node, and share their values with gRPC clients', () =>
    withEmptyCluster(async (fixture) => {
      const { client } = fixture;
      const clients = clientsOf(fixture);
      const keys = Array.from({ length: 60 }, (_, n) => `key-${n}`);
      const written = await Promise.all(
        clients.map((each, n) =>
          each.askAll(keys.filter((_, at) => at % 3 === n).map((key) => `SET ${key} v-${key}`)),
        ),
      );
      expect(new Set(written.flat())).to.deep.equal(new Set(['OK']));
      for (const each of clients)
        expect(await each.ask(`MGET ${keys.join(' ')}`)).to.deep.equal(
          keys.map((key) => `v-${key}`),
        );
      expect(text((await client.get({ key: bytes('key-7') })).kv?.value)).to.equal('v-key-7');

      const [first] = clients;
      await client.put({ key: bytes('grpc'), value: bytes('there'), ttlMs: 100_000 });
      expect(await first?.ask('GET grpc')).to.equal('there');
      expect(await first?.ask('TTL grpc')).to.be.within(90, 100);
      expect(
        await first?.askAll(['SET grpc x NX', 'SET grpc y XX GET', 'GETDEL grpc']),
      ).to.deep.equal([null, 'there', 'y']);
      await first?.askAll(['CONFIG RESETSTAT', 'GET a', 'GET']);
      expect(await first?.ask('INFO commandstats')).to.match(
        /^# Commandstats\r\n[^]*cmdstat_get:calls=1,usec=\d+,usec_per_call=[\d.]+,rejected_calls=1,failed_calls=0\r\n/,
      );
      const changes = ['APPEND a 12', 'INCRBYFLOAT a .5', 'BITCOUNT a', 'EXPIRE a 9', 'RENAME a a'];
      for (const each of clients)
        expect(await each.askAll([...changes, 'PERSIST a', 'DEL a'])).to.deep.equal([
          2,
          '12.5',
          14,
          1,
          'OK',
          1,
          1,
        ]);
      for (const asked of [[first], clients])
        expect((await scanned(asked, 'key-[1-3]*')).sort()).to.deep.equal(
          keys.filter((key) => /^key-[1-3]/.test(key)).sort(),
        );
      expect(await first?.ask('KEYS *-59')).to.deep.equal(['key-59']);
      const [cursor, head] = (await first?.ask('SCAN 0 MATCH key-* COUNT 7')) as [string, string[]];
      for (const each of clients) {
        const script = `return(redis.call('scan',${cursor},'match','key-*'))`;
        const [end, tail] = (await each.ask(`EVAL ${script} 0`)) as [string, string[]];
        expect([end, [...head, ...tail].sort()]).to.deep.equal(['0', keys.toSorted()]);
      }
      expect(await first?.ask(`DEL ${keys.join(' ')} none`)).to.equal(keys.length);
      expect(await first?.ask('FLUSHALL')).to.match(/^-ERR .* --redis-flush true$/);
      const long = 'k'.repeat(5000);
      for (const each of clients) expect(await each.ask(`GET ${long}`)).to.equal(null);
      for (const command of [`SET ${long} v`, `SET ${long} v NX`, `INCR ${long}`])
        expect(await first?.ask(command)).to.equal(
          '-ERR key length in bytes is 5000, the limit is 4096 (--key-bytes-max)',
        );
      expect(await first?.ask(`RPUSH k ${'v'.repeat(2 ** 22 + 1)}`)).to.match(/^-ERR .*4194304/);
      for (const each of clients) each.close();
    }));

  it('use transactions, blocking commands and pub/sub on any node', () =>
    withEmptyCluster(async (fixture) => {
      const clients = clientsOf(fixture);
      const [other] = clients;
      for (const [n, client] of clients.entries()) {
        const [list, count] = [`{${n}}list`, `{${n}}count`];
        const first = [`WATCH ${list}`, 'MULTI', `RPUSH ${list} a b`, 'ECHO x', `INCR ${count}`];
        await client.askAll(first);
        expect(await client.ask('EXEC')).to.deep.equal([2, 'x', 1]);
        await client.ask(`WATCH ${count}`);
        await other?.ask(`INCR ${count}`);
        const last = await client.askAll(['MULTI', `DEL ${list}`, 'EXEC']);
        expect(last).to.deep.equal(['OK', 'QUEUED', null]);
        expect(await client.ask(`LRANGE ${list} 0 -1`)).to.deep.equal(['a', 'b']);
        const apart = await client.askAll(['MULTI', 'SET a 1', 'SET b 1', 'EXEC']);
        expect(apart.at(-1)).to.deep.equal(['OK', 'OK']);
      }
      for (const [n, client] of clients.entries()) {
        const waiting = clientsOf(fixture)[n];
        const isBlocked = async (count: number): Promise<boolean> =>
          String(await client.ask('INFO')).includes(`blocked_clients:${count}`);
        const popped = waiting?.ask(`BLPOP queue${n} 0`);
        await fixture.cluster.waitFor('a client that waits', 10_000, () => isBlocked(1));
        await other?.ask(`RPUSH queue${n} a`);
        expect(await popped).to.deep.equal([`queue${n}`, 'a']);
        // A disconnected client must not pop an element, even if it was blocked through another
        // node.
        void waiting?.ask(`BLPOP queue${n} 0`);
        await fixture.cluster.waitFor('a client that waits', 10_000, () => isBlocked(1));
        waiting?.close();
        await fixture.cluster.waitFor('its end', 10_000, () => isBlocked(0));
        expect(await client.askAll([`RPUSH queue${n} b`, `LLEN queue${n}`])).to.deep.equal([1, 1]);
      }
      const [listener, ...speakers] = clients;
      await listener?.ask('SUBSCRIBE news');
      for (const [n, speaker] of speakers.entries()) {
        const heard = listener?.reply();
        expect(await speaker.ask(`PUBLISH news ${n}`)).to.equal(1);
        expect(await heard).to.deep.equal(['message', 'news', String(n)]);
      }
      for (const each of clients) each.close();
    }));

  it('find their collections unchanged after a dump and a load', () =>
    withEmptyCluster(async (fixture) => {
      const [first] = clientsOf(fixture);
      const { client } = fixture;
      if (first === undefined) throw new Error('there is no node');
      await first.askAll(['HSET h f v', 'RPUSH l a b a', 'ZADD z 1.5 m', 'SADD s x', 'SET t 1']);
      await first.ask('PEXPIRE h 100000');
      const reads = [
        'HGETALL h',
        'LRANGE l 0 -1',
        'ZRANGE z 0 -1 WITHSCORES',
        'SMEMBERS s',
        'GET t',
      ];
      const before = await first.askAll(reads);
      const lines: string[] = [];
      const write = (text: string): Promise<void> => {
        lines.push(text);
        return Promise.resolve();
      };
      expect(await writeDump(client, write, { prefix: new Uint8Array() })).to.equal(5);
      expect(await first.ask('DEL h l z s t')).to.equal(5);
      const { records } = await loadDump(client, Readable.from([Buffer.from(lines.join(''))]));
      expect(records).to.equal(5);
      expect(await first.askAll(reads)).to.deep.equal(before);
      expect(await first.ask('TTL h')).to.be.within(50, 100);
      first.close();
    }));

  it('can flush all keys if the operator allows it', () =>
    withCluster(
      { nodes: 3, shards: 4, redis: true, flags: { 'redis-flush': 'true' } },
      async (fixture) => {
        const clients = clientsOf(fixture);
        const [client] = clients;
        const keys = Array.from({ length: 1500 }, (_, n) => `SET key-${n} v`);
        const replies = await client?.askAll([...keys, 'DBSIZE', 'FLUSHALL', 'SET last v']);
        expect(replies?.slice(-3)).to.deep.equal([1500, 'OK', 'OK']);
        expect(await client?.askAll(['KEYS *', 'RANDOMKEY'])).to.deep.equal([['last'], 'last']);
        expect(await client?.ask('FLUSHDB now')).to.equal('-ERR syntax error');
        expect(await client?.askAll(['FLUSHDB ASYNC', 'DBSIZE', 'RANDOMKEY'])).to.deep.equal([
          'OK',
          0,
          null,
        ]);
        // Each flush raises the revision of a slot with a session by 1. Deleting key by key would
        // raise it by 2 in all.
        const put = (key: string) => fixture.client.put({ key: bytes(key), value: bytes('v') });
        await put('{s}a');
        const { revision } = await put('{s}b');
        for (const each of clients) expect(await each.ask('FLUSHALL')).to.equal('OK');
        expect((await put('{s}a')).revision).to.equal(revision + clients.length + 1);
        expect(await client?.ask('KEYS *')).to.deep.equal(['{s}a']);
        for (const each of clients) each.close();
      },
    ));

  it('run scripts on every node, and by hash on nodes that have cached them', () =>
    withEmptyCluster(async (fixture) => {
      const clients = clientsOf(fixture);
      const [first, second] = clients;
      const script = "return(redis.call('incrby',KEYS[1],ARGV[1]))";
      const hash = await first?.ask(`SCRIPT LOAD ${script}`);
      const keys = Array.from({ length: 20 }, (_, n) => `key-${n}`);
      const asked = [
        [first, `EVALSHA ${String(hash)}`, 1],
        [second, `EVAL ${script}`, 3],
      ] as const;
      for (const [client, command, expected] of asked)
        expect(
          await client?.askAll(keys.map((key) => `${command} 1 ${key} ${expected === 1 ? 1 : 2}`)),
        ).to.deep.equal(keys.map(() => expected));
      expect(await second?.ask('EVAL return(#KEYS) 0 word')).to.equal(0);
      for (const client of clients) client.close();
    }));

  it('R50: are told which increments have an unknown outcome when the leader dies, and lose no acknowledged increment', () =>
    withCluster({ nodes: 3, redis: true }, async (fixture) => {
      const { cluster } = fixture;
      const leader = await leaderOf(cluster, 1);
      const other = cluster.nodes.findIndex(({ node }) => node !== leader);
      const clients = clientsOf(fixture);
      const survivor = clients[other];
      if (survivor === undefined) throw new Error('there is no other node');
      const replies: RedisValue[] = [];
      const counting = (async () => {
        for (let turn = 0; turn < 200; turn++) replies.push(await survivor.ask('INCR counter'));
      })();
      while (replies.length < 20) await new Promise(setImmediate);
      await cluster.kill(leader);
      await counting;
      const counted = replies.filter((reply) => typeof reply === 'number').length;
      const unknown = replies.filter((reply) => String(reply).startsWith('-UNKNOWN')).length;
      const value = Number(await survivor.ask('GET counter'));
      expect(value).to.be.within(counted, counted + unknown);
      expect(counted).to.be.greaterThan(150);
      for (const each of clients) each.close();
    }));
});
