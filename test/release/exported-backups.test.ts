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
import { readRedisEntries, recordedDatabases, type RedisEntry } from './recorded-redis.js';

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
      const toLine = (entry: RedisEntry): string => JSON.stringify(entry);
      const expected = recorded.filter(({ key, type }) => type !== 'lease' && !isLeasedKey(key));
      expect((await readAllDatabases(url)).filter(isLasting).map(toLine).sort()).to.deep.equal(
        expected.filter(isLasting).map(toLine).sort(),
      );
    });
  }
});
