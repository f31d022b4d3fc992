import { expect } from 'chai';
import fc from 'fast-check';
import { Glob } from '../../../src/resp/protocol/glob.js';
import { cases } from '../../support/cases.js';

const matches = (pattern: string, text: string): boolean =>
  new Glob(Buffer.from(pattern, 'latin1')).matches(Buffer.from(text, 'latin1'));

describe('patterns of KEYS and SCAN', () => {
  for (const [pattern, yes, no] of [
    ['user:*', ['user:', 'user:1'], ['use', 'xuser:1']],
    ['h?llo', ['hello', 'hallo'], ['hllo', 'heello']],
    ['h[ae]llo', ['hello', 'hallo'], ['hillo']],
    ['h[^e]llo', ['hallo', 'hbllo'], ['hello']],
    ['h[a-b]llo', ['hallo', 'hbllo'], ['hcllo']],
    ['a\\*b', ['a*b'], ['axb']],
    ['*a*b', ['ab', 'xaxxb', 'aab'], ['ba', 'abx']],
    ['', [''], ['a']],
  ] as const)
    it(`'${pattern}' matches ${yes.join(', ')} and not ${no.join(', ')}`, () => {
      for (const text of yes) expect(matches(pattern, text), text).to.equal(true);
      for (const text of no) expect(matches(pattern, text), text).to.equal(false);
    });

  it('with letters, ? and * match like regular expressions, and all matches start with the literal prefix', () => {
    const pattern = fc.array(fc.constantFrom('a', 'b', '?', '*'), { maxLength: 8 });
    const text = fc.array(fc.constantFrom('a', 'b'), { maxLength: 10 });
    fc.assert(
      fc.property(pattern, text, (parts, letters) => {
        const source = parts.join('').replaceAll('*', '.*').replaceAll('?', '.');
        const word = letters.join('');
        const expected = new RegExp(`^${source}$`).test(word);
        expect(matches(parts.join(''), word)).to.equal(expected);
        const { prefix } = new Glob(Buffer.from(parts.join('')));
        if (expected) expect(word.startsWith(Buffer.from(prefix).toString())).to.equal(true);
      }),
      { numRuns: cases(2000) },
    );
  });

  it('with many * wildcards match in time bounded by pattern length times key length', () => {
    expect(matches(`${'a*'.repeat(2000)}b`, 'a'.repeat(4000))).to.equal(false);
  });
});
