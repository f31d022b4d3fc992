import { execFileSync } from 'node:child_process';
import { extname, join } from 'node:path';
import { expect } from 'chai';
import { hashKey, hashKeyWithSeed } from '../../../storage/key-hash.js';
import { testSeed } from '../../support/property-seed.js';

describe('the hash of keys in memory', () => {
  // The first three seeds once put nine consecutive keys of "k0" to "k99" into one of 16 buckets.
  const seeds = [822_001_442, 1_348_837_496, 1_140_707_768, ...Array(500).keys()];

  for (const prefix of ['k', 'k4', 'key:00000012345'])
    it(`spreads keys that differ only in the byte after "${prefix}" over the buckets`, () => {
      const keys = Array.from({ length: 16 }, (_, n) => Buffer.from(prefix + n.toString(16)));
      for (const seed of seeds) {
        const buckets = new Set(keys.map((key) => hashKeyWithSeed(key, seed) % 16));
        // A random function uses 10 of the 16 buckets on average.
        expect(buckets.size, `seed ${seed}`).to.be.above(5);
      }
    });

  it('has the seed of the tests, so that every run samples and caches the same keys', () => {
    const key = Buffer.from('key');
    expect(hashKey(key)).to.equal(hashKeyWithSeed(key, testSeed));
  });

  // This needs its own process, because the threads of a test process inherit the seed of the tests.
  it('D83: is the same in all threads of a process that draws its own seed', () => {
    const program = join(import.meta.dirname, `hashing-threads${extname(import.meta.filename)}`);
    const output = execFileSync(process.execPath, [...process.execArgv, program]).toString();
    expect(output).to.match(/^(\d+)\n\1\n$/);
  });
});
