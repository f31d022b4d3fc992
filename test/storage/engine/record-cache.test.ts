import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect } from 'chai';
import { hashKey, RocksEngine } from '../../../storage/index.js';
import { cachedBytesMax, RecordCache } from '../../../storage/record-cache.js';
import { randomFrom } from '../raft-log/simulated-disk.js';
import { bytes, engineContract } from './engine-contract.js';

const textOf = (value: Uint8Array | undefined): string | undefined =>
  value && Buffer.from(value).toString();

describe('RocksDB with a record cache', () => {
  let base = '';
  const open = (): Promise<RocksEngine> =>
    RocksEngine.open({
      directory: mkdtempSync(join(base, 'engine-')),
      memoryBytesMax: 16 << 20,
      recordCacheBytes: 15_000,
    });
  before(() => {
    base = mkdtempSync(join(tmpdir(), 'quorate-cache-'));
  });
  after(() => {
    rmSync(base, { recursive: true, force: true });
  });

  engineContract(open);

  it('behaves like a map while records grow, shrink, are deleted and are evicted', async () => {
    const [engine, random, model] = [await open(), randomFrom(1), new Map<string, string>()];
    const anyKey = (): string => `k${random() % (random() % 2 === 0 ? 10 : 200)}`;
    for (let step = 0; step < 10_000; step++) {
      const [key, batch] = [anyKey(), engine.batch()];
      const size = random() % 30 === 0 ? cachedBytesMax - 8 + (random() % 16) : random() % 200;
      const value = ''.padEnd(size, `${step} `);
      if (step % 5 === 0) {
        batch.delete(bytes(key));
        model.delete(key);
      } else {
        batch.put(bytes(key), bytes(value));
        model.set(key, value);
      }
      await engine.write(batch, { sync: false });
      if (step % 500 === 0) {
        await engine.clear({ start: bytes('k1'), end: bytes('k5') });
        for (const each of model.keys()) if (each >= 'k1' && each < 'k5') model.delete(each);
      }
      const keys = Array.from({ length: 1 + (random() % 12) }, anyKey);
      const found = await engine.getManyWithinBytes(keys.map(bytes), 1 + (random() % 2000));
      expect(found.some((each) => each !== null)).to.equal(true);
      for (const [n, each] of found.entries())
        if (each !== null) expect(textOf(each), `step ${step}`).to.equal(model.get(keys[n] ?? ''));
    }
    expect(engine.statistics()['record-cache-hits']).to.be.above(10_000);
    expect(engine.statistics()['record-cache-misses']).to.be.above(10_000);
    await engine.close();
  });

  it('keeps its records, and can still update and forget them, while its hash table grows', () => {
    const cache = new RecordCache(64 << 20);
    const keys = Array.from({ length: 50_000 }, (_, n) => bytes(`k${n}`));
    for (const key of keys) cache.add(key, key);
    const kept = keys.filter((key) => cache.has(key));
    // The first table has room for 8,192 records, and each doubling is preceded by a few losses.
    expect(kept.length).to.be.above(49_800);
    expect(
      kept.filter((key) => textOf(cache.get(key) ?? undefined) !== textOf(key)),
    ).to.have.length(0);
    for (const key of kept) cache.update(key, undefined);
    expect(kept.filter((key) => cache.get(key) !== undefined)).to.have.length(0);
    for (const key of kept) cache.forget(hashKey(key));
    expect(kept.filter((key) => cache.has(key))).to.have.length(0);
  });

  it('does not modify a previously returned value when its key is overwritten', () => {
    const cache = new RecordCache(8192);
    cache.add(bytes('a'), bytes('old'));
    const read = cache.get(bytes('a'));
    cache.update(bytes('a'), bytes('new'));
    expect([read, cache.get(bytes('a'))]).to.deep.equal([bytes('old'), bytes('new')]);
  });

  it('distinguishes keys with the same hash', () => {
    const seen = new Map<number, Uint8Array>();
    let key = bytes('');
    // Finding a hash collision takes about 40,000 keys.
    while (!seen.has(hashKey(key))) {
      seen.set(hashKey(key), key);
      key = bytes(String(seen.size).padStart(8, '0'));
    }
    const cache = new RecordCache(8192);
    cache.add(key, bytes('v'));
    expect(cache.get(seen.get(hashKey(key)) ?? key)).to.equal(null);
  });
});
