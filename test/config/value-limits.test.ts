import { expect } from 'chai';
import { MiB } from '../../src/runtime/bytes.js';
import { resolveValueLimits, type SizeOptions } from '../../src/config/limits.js';

/** Returns the limits of a value, a Redis string and a Redis request in MiB, and whether strings expand. */
function listLimits(level: number, options: Partial<SizeOptions> = {}): readonly unknown[] {
  const limits = resolveValueLimits({ keyBytesMax: 4096, ...options }, level);
  const sizes = [limits.valueBytesMax, limits.redisStringBytesMax, limits.redisRequestBytesMax];
  return [...sizes.map((bytes) => bytes / MiB), limits.canExpandStrings];
}

describe('the limits on values', () => {
  it('D431: rise only at cluster level 6', () => {
    expect(listLimits(5)).to.deep.equal([1, 1, 4, false]);
    expect(listLimits(6)).to.deep.equal([4, 32, 64, true]);
  });

  it('follow the options at every level, for both protocols', () => {
    const options = { valueBytesMax: 6 * MiB, requestBytesMax: 7 * MiB };
    expect(listLimits(5, options)).to.deep.equal([6, 6, 7, false]);
    expect(listLimits(6, options)).to.deep.equal([6, 6, 7, true]);
    expect(listLimits(6, { valueBytesMax: MiB })).to.deep.equal([1, 1, 64, true]);
  });

  it('leave room for the key in a request whose size is set', () => {
    expect(listLimits(6, { requestBytesMax: 2 * MiB + 5120 }).slice(0, 2)).to.deep.equal([2, 2]);
  });
});
