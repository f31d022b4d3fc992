import { expect } from 'chai';
import { Readable } from 'node:stream';
import { decodeUtf8 } from '../../src/cli/kv/json-input.js';
import { formatDumpLine, parseDumpLine } from '../../src/cli/kv/load-dump.js';
import { readLines } from '../../src/cli/kv/read-input.js';
import { UsageError } from '../../src/cli/output.js';
import { parseTxn } from '../../src/cli/kv/txn-command.js';

const bytes = (text: string): Uint8Array => Buffer.from(text, 'utf8');

describe('JSON input to the CLI commands txn and load', () => {
  for (const [what, json, message] of [
    ['a misnamed condition', '{"if":[],"then":[]}', /field "if".*compare/],
    [
      'an unknown field of a put',
      '{"then":[{"put":{"key":"a","value":"1","ttl":5}}]}',
      /"ttl".*ttl_ms/,
    ],
    [
      'a field name in another case',
      '{"then":[{"put":{"key":"a","value":"1","ifAbsent":true}}]}',
      /"ifAbsent"/,
    ],
    [
      'an invalid number',
      '{"then":[{"put":{"key":"a","value":"1","ttl_ms":"5"}}]}',
      /"ttl_ms" must be an integer/,
    ],
    [
      'a fraction',
      '{"then":[{"increment":{"key":"a","delta":0.5}}]}',
      /"delta" must be an integer/,
    ],
    [
      'a revision as text',
      '{"compare":[{"key":"a","revision":"3"}]}',
      /"revision" must be an integer/,
    ],
    ['a comparison without a condition', '{"compare":[{"key":"a"}]}', /exists, revision and value/],
    [
      'a comparison with two',
      '{"compare":[{"key":"a","revision":3,"exists":true}]}',
      /exists, revision and value/,
    ],
    [
      'two operations in one',
      '{"then":[{"get":{"key":"a"},"delete":{"key":"a"}}]}',
      /must be one of get, put/,
    ],
    ['a repeated list', '{"then":[],"then":[]}', /"then" twice/],
    ['no list', '{"then":{}}', /"then" must be a list/],
  ] as const) {
    it(`is rejected by txn if it has ${what}`, () => {
      expect(() => parseTxn(json)).to.throw(UsageError, message);
    });
  }

  it('can express every condition and option of the transaction API', () => {
    const put = { key: 'a', value: 'é', ttl_ms: 5, if_revision: 7 };
    const { then, compare } = parseTxn(
      JSON.stringify({
        compare: [{ key_base64: '/w==', exists: false }],
        then: [{ put }, { delete: { key: 'a', if_revision: 8 } }, { get: { key: 'then' } }],
      }),
    );
    expect(Buffer.from(compare?.[0]?.key ?? []).toString('hex')).to.equal('ff');
    expect(compare?.[0]).to.include({ exists: false, revision: null, value: null });
    expect(then?.[0]?.put).to.include({ ttlMs: 5, ifRevision: 7, ifAbsent: false });
    expect(then?.[1]?.delete).to.include({ ifRevision: 8 });
  });

  for (const [what, line, message] of [
    ['an unknown field', '{"key":"k","value":"v","ttl":5}', /line 3.*"ttl".*ttl_ms/],
    ['a value in two forms', '{"key":"k","value":"v","value_base64":"dg=="}', /both "value" and/],
    ['a value twice', '{"key":"k","value":"v","value":"w"}', /"value" twice/],
    ['two expiries', '{"key":"k","value":"v","ttl_ms":5,"expires_at_ms":9}', /use one/],
    ['broken base64', '{"key":"k","value_base64":"!!x!!"}', /not base64/],
    ['cut base64', '{"key":"k","value_base64":"dmFsd"}', /not base64/],
    ['padding inside base64', '{"key":"k","value_base64":"dg==dg=="}', /not base64/],
    ['null as a value', '{"key":"k","value":null}', /"value" must be text, got null/],
    ['a number as base64', '{"key":"k","value_base64":5}', /"value_base64" must be text, got 5/],
    ['the start of an array', '[', /line 3 starts a JSON array.*jq -c/],
    ['a whole array', '[{"key":"k","value":"v"}]', /line 3 starts a JSON array/],
    ['half a surrogate pair', '{"key":"k","value":"a\\ud83d"}', /surrogate/],
  ] as const) {
    it(`is rejected by load, with its line number, if it has ${what}`, () => {
      expect(() => parseDumpLine(line, 3)).to.throw(UsageError, message);
    });
  }

  it('may use URL-safe, unpadded or line-wrapped base64', () => {
    for (const coded of ['/+8=', '/+8', '_-8=', '_-8', '/+\n8=\n']) {
      const { value } = parseDumpLine(JSON.stringify({ key: 'k', value_base64: coded }), 1);
      expect([...value], coded).to.deep.equal([0xff, 0xef]);
    }
  });

  it('may be the output of scan, even if a value contains JSON text with a field named "key"', () => {
    const line =
      '{"key":"k","value":"{\\"key\\": 1, \\"key\\": 2}","revision":4,"expires_at_ms":9}';
    const { value, expiresAtMs } = parseDumpLine(line, 1);
    expect(Buffer.from(value).toString()).to.equal('{"key": 1, "key": 2}');
    expect(expiresAtMs).to.equal(9);
    const back = { key: bytes('k'), value: bytes('v'), expiresAtMs: 9 };
    expect(parseDumpLine(formatDumpLine(back), 1).expiresAtMs).to.equal(9);
  });

  it('may have a value that consists of 1 MiB of quotes', () => {
    const value = bytes('"\\'.repeat(524_288));
    const back = parseDumpLine(formatDumpLine({ key: bytes('k'), value }), 1).value;
    expect(Buffer.compare(back, value)).to.equal(0);
  });

  it('must be UTF-8, with or without a byte order mark', () => {
    expect(decodeUtf8(bytes('\uFEFF{"ü"}'), 'line 1')).to.equal('{"ü"}');
    expect(() => decodeUtf8(Buffer.from('Zürich', 'latin1'), 'line 7')).to.throw(
      /line 7 is not UTF-8/,
    );
    for (const mark of ['\uFEFF', '']) {
      const utf16 = Buffer.from(`${mark}{"key"`, 'utf16le');
      expect(() => decodeUtf8(utf16, 'line 1')).to.throw(/line 1 is UTF-16.*UTF-8/);
    }
  });

  it('is split into lines only at newlines, regardless of chunk boundaries', async () => {
    const text = bytes('a\u2028b\r\n\nü\u2029\nlast');
    for (let size = 1; size <= text.length; size++) {
      const pieces = Array.from({ length: Math.ceil(text.length / size) }, (_, n) =>
        text.subarray(n * size, (n + 1) * size),
      );
      const lines: string[] = [];
      for await (const line of readLines(Readable.from(pieces))) lines.push(line.toString());
      expect(lines).to.deep.equal(['a\u2028b\r', '', 'ü\u2029', 'last']);
    }
  });
});
