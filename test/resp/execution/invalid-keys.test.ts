import { expect } from 'chai';
import { keyOn, World } from '../../shard/transactions/world.js';
import { ShardRedis } from '../support/shard-redis.js';
import { freezeScriptTime, WorldRedis } from '../support/world-redis.js';

for (const [kind, key, refusal] of [
  ['an empty', '', /key is empty/],
  ['an oversized', 'k'.repeat(5000), /key length in bytes is 5000/],
] as const)
  describe(`${kind} Redis key`, function () {
    this.timeout(60_000);
    freezeScriptTime();

    it('D234: is absent for every command, and cannot be created', async () => {
      const redis = await ShardRedis.open({ plainOrder: 'connection' });
      try {
        const client = redis.client();
        const askAll = (...lines: readonly string[]): Promise<unknown[]> =>
          Promise.all(lines.map((line) => client.ask(line.replace('%', key))));
        const [first, ...refused] = await askAll(
          'SET a 1',
          'SET % v',
          'SADD % m',
          'RENAME a %',
          'MSET a 2 % 2',
        );
        expect(first).to.equal('OK');
        for (const reply of refused) expect(reply).to.match(refusal);
        expect(await askAll('GET %')).to.deep.equal([null]);
        expect(await askAll('MGET a %', 'TTL %', 'HGETALL %', 'DEL % a')).to.deep.equal([
          ['1', null],
          -2,
          [],
          1,
        ]);
        // Otherwise one connection could keep 10,000 keys of 1 MiB each.
        expect(await client.ask(`WATCH ${key}`)).to.match(key === '' ? /^OK$/ : refusal);
      } finally {
        await redis.close();
      }
    });

    it('is absent in a script across shards, which cannot create it either', async () => {
      const world = await World.start();
      try {
        const redis = new WorldRedis(world);
        const call = (words: string): Promise<unknown[]> =>
          redis.run([
            'EVAL',
            `redis.call('incr', KEYS[1]) return redis.call(${words})`,
            2,
            keyOn(2),
            key,
          ]);
        expect(await call("'exists', KEYS[1], KEYS[2]")).to.deep.equal([1]);
        expect(String(await call("'set', KEYS[2], 1").catch(String))).to.match(refusal);
      } finally {
        await world.close();
      }
    });
  });
