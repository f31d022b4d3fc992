/**
 * A compact set of keys, which stores an 8-byte hash of each. `has` returns a false positive with a
 * probability of size / 2^64, and never a false negative.
 */
import { hash } from 'node:crypto';

const computeFingerprint = (key: Buffer): bigint => hash('sha256', key, 'buffer').readBigUInt64LE();

export class KeyFingerprints {
  private values = new BigUint64Array(1024);
  private size = 0;
  private isSorted = true;

  add(key: Buffer): void {
    if (this.size === this.values.length) {
      const larger = new BigUint64Array(2 * this.size);
      larger.set(this.values);
      this.values = larger;
    }
    this.values[this.size++] = computeFingerprint(key);
    this.isSorted = false;
  }

  has(key: Buffer): boolean {
    if (!this.isSorted) this.values.subarray(0, this.size).sort();
    this.isSorted = true;
    const wanted = computeFingerprint(key);
    for (let [low, high] = [0, this.size]; low < high;) {
      const middle = Math.floor((low + high) / 2);
      const found = this.values[middle] ?? 0n;
      if (found === wanted) return true;
      if (found < wanted) low = middle + 1;
      else high = middle;
    }
    return false;
  }
}
