import { expect } from 'chai';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { BackupRepository } from '../../../src/backup/format/repository.js';
import { restoreBackup } from '../../../src/backup/restoring/restore.js';
import { DirectoryStore } from '../../../src/backup/stores/store.js';
import { LocalCluster } from '../../../src/testing/local-cluster.js';
import { QuorateClient } from '../../../src/client/index.js';
import { bytes, text, withCluster } from '../support/fixture.js';
import { argv, QuorateCommand } from '../support/quorate-command.js';
import { warmHosts } from '../support/node-hosts.js';

const count = 300;
const large = Array.from({ length: 1000 }, (_, n) => String(n));
const inTenYears = Date.now() + 10 * 365 * 86_400_000;

/**
 * Lists, for each collection, its key, the command that writes it, and a command that reads it
 * back.
 */
const collections: readonly (readonly [key: string, write: string, question: string])[] = [
  ['list', 'RPUSH list b a b', 'LRANGE list 0 -1'],
  ['hash', 'HSET hash f 1 g 2', 'HGETALL hash'],
  ['set', 'SADD set x', 'SMEMBERS set'],
  ['zset', 'ZADD zset 0.5 m -inf n 1e30 o', 'ZRANGE zset 0 -1 WITHSCORES'],
  ['llist', `RPUSH llist ${large.join(' ')}`, 'LRANGE llist 0 -1'],
  ['lhash', `HSET lhash ${large.join(' ')}`, 'HGET lhash 998'],
  ['lset', `SADD lset ${large.join(' ')}`, 'SCARD lset'],
  ['lzset', `ZADD lzset ${large.join(' ')}`, 'ZRANGE lzset 0 -1 WITHSCORES'],
  ['short', `SET short x PXAT ${inTenYears}`, 'PEXPIRETIME short'],
];

/** Commands that change a few records of five slots between two backups. */
const changes = [
  'DEL {key-3}deleted',
  'LPOP llist',
  'HSET lhash 998 changed',
  'SREM lset 5 500',
  'ZREM lzset 7',
];

async function answers(client: QuorateClient): Promise<readonly string[]> {
  const all = collections.map(([key, , question]) =>
    client.command(bytes(key), question.split(' ')),
  );
  return (await Promise.all(all)).map((reply) => Buffer.from(reply).toString());
}

describe('a backup', function () {
  this.timeout(600_000);

  it('can be restored into more shards after an interrupted restore, or loaded with kv load', () =>
    withCluster({ nodes: 1, shards: 2 }, async ({ cluster, client, directory }) => {
      const keys = Array.from({ length: count }, (_, n) => `key-${n}`);
      const puts = keys.map((key) => client.put({ key: bytes(key), value: bytes(`of ${key}`) }));
      await Promise.all(puts);
      await client.put({ key: bytes('big'), value: Buffer.alloc(1_000_000, 'x') });
      for (const [key, write] of collections) await client.command(bytes(key), write.split(' '));
      await client.put({ key: bytes('{key-3}deleted'), value: bytes('x') });
      const last = await client.put({ key: bytes('key-0'), value: bytes('last') });
      const quorate = new QuorateCommand(cluster.endpoints);
      await quorate.expect('slot pin key-1 --shard 2 --wait', 0, /pin/);
      const folder = new BackupRepository(new DirectoryStore(join(directory, 'backup')));
      const metrics = join(directory, 'backup.prom');
      const create = argv`backup create ${folder.store.name} --since latest --metrics-file ${metrics}`;
      await quorate.expect(create, 0, /is complete: 311 keys/);
      await client.put({ key: bytes('key-2'), value: bytes('of key-2') });
      await quorate.expect(create, 0, /: 311 keys, .*; 1 of \d+ slots were copied;/);
      for (const change of changes) {
        const words = change.split(' ');
        await client.command(bytes(words[1] ?? ''), words);
      }
      const before = await answers(client);
      await quorate.expect(create, 0, /: 310 keys, .* copied, 5 of them as increments/);
      expect(readFileSync(metrics, 'utf8')).to.match(
        /^quorate_backup_keys\{cluster="local"\} 310$/m,
      );
      const manifest = await folder.read();
      expect(manifest.identity).to.equal((await client.topology()).identity);
      await cluster.stop();

      const fresh = await LocalCluster.prepare({
        launcher: warmHosts,
        nodes: 1,
        directory: join(directory, 'new'),
        basePort: 0,
        flags: { 'cluster-id': 'new' },
      });
      const second = new QuorateClient({ endpoints: fresh.endpoints, timeoutMs: 20_000 });
      try {
        fresh.startNode(1);
        await fresh.waitFor('the node answers', 30_000, async () => !!(await fresh.status(1)));
        const options = { endpoints: fresh.endpoints, shards: 3, replicas: 1 };
        const again = new QuorateCommand(fresh.endpoints);
        const restore = argv`backup restore ${folder.store.name} --shards 3 --replicas 1`;
        const dryRun = [...restore, '--dry-run'];
        await again.expect(
          dryRun,
          0,
          /would restore backup .* 310 keys.*\nwould create cluster 'new'/,
        );
        expect((await second.topology()).version).to.equal(0);
        let served = 0;
        const interrupted = restoreBackup(second, folder, manifest, {
          ...options,
          onProgress: ({ slots }) => {
            served = slots;
            if (slots > 4000) throw new Error('interrupted');
          },
        });
        const reason: unknown = await interrupted.catch((error: unknown) => error);
        expect(String(reason)).to.equal('Error: interrupted');
        expect(served).to.be.greaterThan(4000);
        // The slot of key "a" is among the last to be restored, so no shard serves it yet.
        const early = second.get({ key: bytes('a') }, { timeoutMs: 500 });
        const refusal: unknown = await early.catch((error: unknown) => error);
        // The client retries until its deadline, so check the first attempt instead of the final
        // error.
        expect(refusal).to.have.nested.property('fields.attempts.0.code', 'KV_WRONG_SHARD');
        const half = argv`backup create ${join(directory, 'half')}`;
        await again.expect(
          half,
          3,
          / [1-9]\d* slots have no owner yet, because a restore has not finished/,
        );
        await again.expect('cluster status', 3, /restore is incomplete[^]*not healthy/);
        await again.expect('cluster check', 3, /no shard serves [\d,]+ slots.*backup restore/);
        const readyz = async (): Promise<string> => {
          const response = await fetch(`http://${fresh.node(1).httpAddress}/readyz`);
          return `${response.status} ${await response.text()}`;
        };
        expect(await readyz()).to.match(/^503 .*the restore of shard \d is incomplete/);
        const { out: preview } = await again.run([...dryRun, '-o', 'json']);
        expect(JSON.parse(preview)).to.include({ backup: manifest.id, keys: 310, continues: true });
        expect(await readyz()).to.match(/^503/);
        await again.expect(restore, 0, /cluster 'new' has backup \S+: 310 keys/);
        await again.expect(restore, 0, /cluster 'new' has backup/);
        expect(await readyz()).to.match(/^200/);
        await again.expect(half, 0, /is complete: 310 keys/);
        const other = restore.with(restore.indexOf('--shards') + 1, '2');
        await again.expect(other, 2, /was not created by this restore: .* the same backup/);
        const found = await Promise.all(keys.map((key) => second.get({ key: bytes(key) })));
        expect(found.map(({ kv }) => text(kv?.value))).to.deep.equal(
          keys.map((key) => (key === 'key-0' ? 'last' : `of ${key}`)),
        );
        expect(await answers(second)).to.deep.equal(before);
        // Deleted keys can be recovered by piping `backup cat` into `kv load`.
        for (const [key] of collections) await second.command(bytes(key), ['DEL', key]);
        const { out } = await quorate.run(['backup', 'cat', folder.store.name]);
        expect((await again.run(['kv', 'load'], out)).out).to.equal('310 records loaded\n');
        // Skip the last reply, an expiry time, because a load recomputes it from the remaining TTL.
        expect((await answers(second)).slice(0, -1)).to.deep.equal(before.slice(0, -1));
        const next = await second.put({ key: bytes('key-0'), value: bytes('new') });
        expect(next.revision).to.be.greaterThan(Math.max(last.revision, 1e15));
      } finally {
        second.close();
        await fresh.stop();
      }
    }));
});
