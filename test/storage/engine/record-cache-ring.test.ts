import { expect } from 'chai';
import { RecordCache } from '../../../storage/record-cache.js';
import { bytes } from './engine-contract.js';

describe('the ring buffer that caches RocksDB records in memory', () => {
  it('evicts a record as soon as a newer one overwrites its bytes', () => {
    const cache = new RecordCache(8192);
    const [first, second, third] = [1, 2, 3].map((fill) => Buffer.alloc(3000, fill));
    cache.add(bytes('a'), first);
    cache.add(bytes('b'), second);
    // The third record does not fit after the other two, so it wraps around and overwrites the
    // first.
    cache.add(bytes('c'), third);
    expect(cache.get(bytes('a'))).to.equal(null);
    expect(cache.get(bytes('c'))).to.deep.equal(third);
  });

  it('keeps the newest records of a ring whose length is no power of two', () => {
    const cache = new RecordCache(10_000);
    const valueOf = (n: number): Buffer => Buffer.alloc(980, n);
    for (let n = 0; n < 100; n++) {
      cache.add(bytes(`k${n}`), valueOf(n));
      // Ten records of about 990 bytes fit, and one may be lost at the end of the ring.
      for (let old = Math.max(0, n - 8); old <= n; old++)
        expect(cache.get(bytes(`k${old}`))).to.deep.equal(valueOf(old));
      expect(cache.get(bytes(`k${n - 10}`))).to.equal(null);
    }
  });

  it('never mistakes the bytes of a newer value for the record that they overwrote', () => {
    const cache = new RecordCache(8192);
    cache.add(bytes('p'), Buffer.alloc(100));
    cache.add(bytes('k'), bytes('true'));
    cache.add(bytes('q'), Buffer.alloc(4000));
    cache.add(bytes('r'), Buffer.alloc(3000));
    // Record "k" lies at byte 108 of the ring, and this value will begin at byte 7.
    const forged = Buffer.alloc(2000);
    Buffer.concat([Buffer.of(0, 1, 0, 4, 0, 4), bytes('klies')]).copy(forged, 108 - 7);
    cache.add(bytes('s'), forged);
    expect(cache.get(bytes('k'))).to.equal(null);
  });
});
