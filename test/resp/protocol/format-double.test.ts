import { expect } from 'chai';
import { formatDouble } from '../../../src/resp/protocol/reply.js';

describe('formatDouble', () => {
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
    for (const [value, digits, text] of cases) expect(formatDouble(value, digits)).to.equal(text);
  });

  it('chooses the notation after rounding', () => {
    expect([formatDouble(0.000099, 1), formatDouble(0.000099, 2)]).to.deep.equal([
      '0.0001',
      '9.9e-05',
    ]);
  });
});
