import { expect } from 'chai';
import { formatDouble, formatWithPrecision } from '../../../src/resp/protocol/reply.js';

describe('formatWithPrecision', () => {
  it("rounds half to even, as C's printf does", () => {
    const cases = [
      [2 ** 50 + 0.25, 17, '1125899906842624.2'],
      [2 ** 50 + 0.75, 17, '1125899906842624.8'],
      [-(2 ** 44) + 0.5, 14, '-17592186044416'],
      [2 ** 44 + 0.5, 14, '17592186044416'],
      [2 ** 44 + 0.5 + 2 ** -8, 14, '17592186044417'],
      [2 ** -25, 17, '2.9802322387695312e-08'],
      [105, 2, '1e+02'],
      [9.5, 1, '1e+01'],
    ] as const;
    for (const [value, digits, text] of cases)
      expect(formatWithPrecision(value, digits)).to.equal(text);
  });

  it('chooses the notation after rounding', () => {
    expect([formatWithPrecision(0.000099, 1), formatWithPrecision(0.000099, 2)]).to.deep.equal([
      '0.0001',
      '9.9e-05',
    ]);
  });
});

describe('formatDouble', () => {
  it('uses the fewest digits, in the notation of Redis 7.4', () => {
    const texts =
      `0.1 -2.5 4000000000000000000 5e+18 -123456789012345670000000 1.2345678901234568e+24
      0.000001 1e-7 -1.5e-6 1.2345678e-4 0.0012345678 1234.12345678 1.234567812345678e+7`.split(
        /\s+/,
      );
    expect(texts.map((text) => formatDouble(Number(text)))).to.deep.equal(texts);
  });
});
