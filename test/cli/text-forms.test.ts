import { expect } from 'chai';
import fc from 'fast-check';
import { formatDumpLine, parseDumpLine } from '../../src/cli/kv/load-dump.js';
import { formatBytes, UsageError } from '../../src/cli/output.js';
import { splitArgs } from '../../src/cli/kv/shell.js';

describe('dump lines', () => {
  it('round-trip arbitrary bytes', () => {
    const bytes = fc.uint8Array({ maxLength: 40 });
    fc.assert(
      fc.property(bytes, bytes, (key, value) => {
        const back = parseDumpLine(formatDumpLine({ key, value }), 1);
        return Buffer.compare(back.key, key) === 0 && Buffer.compare(back.value, value) === 0;
      }),
    );
  });

  it('store UTF-8 as plain text instead of base64', () => {
    const line = formatDumpLine({ key: Buffer.from('k'), value: Buffer.from('ü\n') });
    expect(line).to.equal('{"key":"k","value":"ü\\n"}');
  });

  for (const [what, line] of [
    ['invalid JSON', 'oops'],
    ['a missing key', '{"value":"v"}'],
    ['a number for a value', '{"key":"k","value":3}'],
    ['no object', '7'],
  ] as const) {
    it(`cause an error with the line number for ${what}`, () => {
      expect(() => parseDumpLine(line, 41)).to.throw(UsageError, 'line 41');
    });
  }
});

describe('a line in kv shell', () => {
  for (const [line, words] of [
    ['get a', ['get', 'a']],
    ['  put  k  "two words" ', ['put', 'k', 'two words']],
    [`put k 'a "b"'`, ['put', 'k', 'a "b"']],
    ['put k a\\ b', ['put', 'k', 'a b']],
    ['put k ""', ['put', 'k', '']],
    ['put k x"y z"w', ['put', 'k', 'xy zw']],
    ['', []],
  ] as const) {
    it(`is split into arguments: ${JSON.stringify(line)}`, () => {
      expect(splitArgs(line)).to.deep.equal(words);
    });
  }
});

describe('byte sizes in messages', () => {
  it('are formatted with a suitable unit', () => {
    expect([0, 1023, 1024, 1_572_864].map(formatBytes)).to.deep.equal([
      '0 B',
      '1023 B',
      '1.0 KiB',
      '1.5 MiB',
    ]);
  });
});
