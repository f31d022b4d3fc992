import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { expect } from 'chai';
import { Redis } from 'ioredis';
import { DumpFile } from '../../src/cli/kv/dump-file.js';
import { exportBackup } from '../../src/cli/redis/export/snapshot-export.js';
import { getDatabasePrefix } from '../../src/slots/databases.js';
import { describeServer, useServers } from '../processes/redis/import/support.js';
import { isLeasedKey } from './recorded-coordination.js';
import { readRecord, releases, unpackArchive } from './recorded-directory.js';
import {
  expectExpiredFields,
  expiringSuffix,
  readRedisEntries,
  recordedDatabases,
  type RedisEntry,
} from './recorded-redis.js';

/** Reads the keys of a real server, under the names with which Quorate stores them. */
async function readAllDatabases(url: string): Promise<readonly RedisEntry[]> {
  const redis = new Redis(url, { protocol: 2 });
  const entries: RedisEntry[] = [];
  try {
    for (const database of [0, ...recordedDatabases]) {
      await redis.select(database);
      for (const entry of await readRedisEntries(redis))
        entries.push({ ...entry, key: `${getDatabasePrefix(database).toString()}${entry.key}` });
    }
    return entries;
  } finally {
    redis.disconnect();
  }
}

/** Checks the hashes with expiring fields, with the same result on any day after their recording. */
async function expectLastingFields(url: string, keys: readonly string[]): Promise<void> {
  const redis = new Redis(url, { protocol: 2 });
  try {
    for (const key of keys) {
      // This command removes the field only if it has an expiry time.
      await redis.call('HPEXPIRE', key, 0, 'XX', 'FIELDS', 1, 'for-a-day');
      expect(await redis.hvals(key)).to.deep.equal(await redis.hkeys(key));
    }
    await expectExpiredFields(redis);
  } finally {
    redis.disconnect();
  }
}

describe(`the export of a recorded backup, loaded by ${describeServer('redis-8')}`, function () {
  this.timeout(120_000);
  const startServer = useServers();

  for (const release of releases) {
    const { redis: recorded } = readRecord(release);
    // Releases without Redis ports had no backups either.
    if (recorded === undefined) continue;
    it(`has every key of ${release}`, async function () {
      const { file, url, run } = await startServer(this, 'redis-8');
      const directory = unpackArchive(release);
      try {
        const output = { file: new DumpFile(file), isForValkey: false };
        await exportBackup({ location: join(directory, 'backup') }, output);
      } finally {
        rmSync(directory, { recursive: true });
      }
      await run('CONFIG SET sanitize-dump-payload yes', 'DEBUG RELOAD NOSAVE');
      // A key with an expiry is compared only if it is sure to outlast this test.
      const isLasting = ({ expiresAtMs }: RedisEntry): boolean =>
        expiresAtMs < 0 || expiresAtMs > Date.UTC(2090, 0);
      // The digest of a hash with expiring fields was valid for only a day, so its fields are checked below.
      const hasExpiringFields = ({ key }: RedisEntry): boolean => key.endsWith(expiringSuffix);
      const toLine = (entry: RedisEntry): string =>
        JSON.stringify(hasExpiringFields(entry) ? { ...entry, digest: '' } : entry);
      const expected = recorded.filter(({ key, type }) => type !== 'lease' && !isLeasedKey(key));
      expect((await readAllDatabases(url)).filter(isLasting).map(toLine).sort()).to.deep.equal(
        expected.filter(isLasting).map(toLine).sort(),
      );
      const hashes = expected.filter(hasExpiringFields).map(({ key }) => key);
      if (hashes.length > 0) await expectLastingFields(url, hashes);
    });
  }
});
