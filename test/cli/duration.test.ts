import { expect } from 'chai';
import { parseDurationMs, parseTtlFlagMs } from '../../src/cli/duration.js';
import { UsageError } from '../../src/cli/output.js';

describe('a duration flag', () => {
  const anyMs = { unit: 'ms', min: 0, max: Number.MAX_SAFE_INTEGER } as const;

  it('accepts units, fractions and sums of units', () => {
    const texts = ['500ms', '60s', '5m', '1.1h', '2d', '1h30m', '1m500ms', '0s'];
    expect(texts.map((text) => parseDurationMs('--ttl', text, anyMs))).to.deep.equal([
      500, 60_000, 300_000, 3_960_000, 172_800_000, 5_400_000, 60_500, 0,
    ]);
  });

  it('reads a bare number in the unit of the flag', () => {
    const units = ['ms', 's', 'd'] as const;
    const parsed = units.map((unit) => parseDurationMs('--flag', '2', { unit, min: 1, max: 9 }));
    expect(parsed).to.deep.equal([2, 2000, 172_800_000]);
  });

  it('needs a unit for a TTL other than 0, and names both spellings', () => {
    expect(['0', '3600s', '3600ms'].map((text) => parseTtlFlagMs(text, anyMs))).to.deep.equal([
      0, 3_600_000, 3600,
    ]);
    for (const text of ['3600', ' 3600 ', '3.6e3'])
      expect(() => parseTtlFlagMs(text, anyMs)).to.throw(UsageError, /3600s .* or 3600ms/);
  });

  it('rejects malformed values and fractions of a millisecond', () => {
    for (const text of ['', ' ', 's', '5x', '5M', '-5s', '-5', '1.5', '1m30', '0.4ms', '1e99d'])
      expect(() => parseDurationMs('--ttl', text, anyMs), text).to.throw(UsageError, '--ttl must');
  });

  it('rejects an out-of-range value, whether or not it is written with a unit', () => {
    const range = { unit: 's', min: 1, max: 3600 } as const;
    expect(parseDurationMs('--within', '1h', range)).to.equal(3_600_000);
    for (const text of ['0', '999ms', '3601', '61m'])
      expect(() => parseDurationMs('--within', text, range)).to.throw(/from 1 to 3600 \(seconds\)/);
  });
});
