import { expect } from 'chai';
import { MiB } from '../../src/runtime/bytes.js';
import { resolveValueLimits, type SizeOptions } from '../../src/config/limits.js';

/** Returns the limits of a value, a Redis string and a Redis request in MiB. */
function listLimits(options: Partial<SizeOptions> = {}): readonly unknown[] {
  const limits = resolveValueLimits({ keyBytesMax: 4096, ...options });
  const sizes = [limits.valueBytesMax, limits.redisStringBytesMax, limits.redisRequestBytesMax];
  return sizes.map((bytes) => bytes / MiB);
}

describe('the limits on values', () => {
  it('have defaults', () => {
    expect(listLimits()).to.deep.equal([4, 32, 64]);
  });

  it('follow the options for both protocols', () => {
    const options = { valueBytesMax: 6 * MiB, requestBytesMax: 7 * MiB };
    expect(listLimits(options)).to.deep.equal([6, 6, 7]);
    expect(listLimits({ valueBytesMax: MiB })).to.deep.equal([1, 1, 64]);
  });

  it('leave room for the key in a request whose size is set', () => {
    expect(listLimits({ requestBytesMax: 2 * MiB + 5120 }).slice(0, 2)).to.deep.equal([2, 2]);
  });
});
