import { rejects } from 'node:assert/strict';
import { mock } from 'node:test';
import { expect } from 'chai';
import { temporaryKeyTtlMs } from '../../src/cli/kv/collection-steps.js';
import {
  KeyRejected,
  type RedisArgv,
  type RedisConnection,
} from '../../src/cli/redis/connection.js';
import { RedisStore } from '../../src/cli/redis/store.js';

describe('an import whose temporary copy is gone at the rename, while the key exists', () => {
  afterEach(() => mock.restoreAll());

  function write(beforeRename: () => void): Promise<boolean> {
    const connection = {
      info: 'redis_version:7.0.0',
      execute: (name: string) => Promise.resolve(name === 'TYPE' ? Buffer.from('set') : 0),
      executeTransaction: (commands: readonly RedisArgv[]) => {
        if (!commands.some(([name]) => name === 'RENAMENX')) return Promise.resolve([0]);
        beforeRename();
        return Promise.reject(new KeyRejected('refused', 'no such key'));
      },
    } as unknown as RedisConnection;
    const firstBatch = [[Buffer.from('member')]];
    const value = { type: 'set', expiresAtMs: 0, firstBatch, laterBatches: undefined } as const;
    return new RedisStore(connection).write(Buffer.from('key'), value, false);
  }

  it('takes the key for the result of an attempt whose reply was lost', async () => {
    expect(await write(() => undefined)).to.equal(true);
  });

  for (const [cause, clock] of [
    ['the import has stalled', performance],
    ['the machine was suspended', Date],
  ] as const)
    it(`D992: fails if the copy may have expired because ${cause}`, async () => {
      const pause = (): void => {
        const laterMs = clock.now() + temporaryKeyTtlMs + 1;
        mock.method(clock as { now(): number }, 'now', () => laterMs);
      };
      await rejects(write(pause), /the temporary copy expired/);
    });
});
