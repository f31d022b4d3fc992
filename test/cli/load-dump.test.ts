import { expect } from 'chai';
import { mkdtempSync, rmSync, truncateSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { PassThrough, Readable } from 'node:stream';
import { gzipSync } from 'node:zlib';
import { readInputFile, readLines } from '../../src/cli/kv/read-input.js';
import { formatDumpLine, loadDump } from '../../src/cli/kv/load-dump.js';
import { bytes, withNodes } from '../client/support/fake-cluster.js';

describe('the input of the kv commands', () => {
  it('is refused at a line that is too long, before its end', async () => {
    const chunk = Buffer.alloc(2 ** 20, 'x');
    const input = Readable.from([bytes('a\n'), ...Array<Buffer>(1500).fill(chunk)]);
    const lines = readLines(input);
    await lines.next();
    expect(await lines.next().catch(String)).to.contain('line 2 has more than 384 MiB');
  });

  it('is refused if it is a file that no node would accept', () => {
    const directory = mkdtempSync(join(tmpdir(), 'quorate-test-'));
    const path = join(directory, 'sparse');
    try {
      writeFileSync(path, '');
      truncateSync(path, 2 ** 28 + 1);
      expect(() => readInputFile(path)).to.throw('has more than 256 MiB');
    } finally {
      rmSync(directory, { recursive: true });
    }
  });
});

describe('kv load', () => {
  for (const [what, content, advice] of [
    ['CSV', bytes('key,value\n'), '{"key": "a", "value": "1"}'],
    ['gzip', gzipSync('{"key":"a","value":"1"}\n'), 'zcat'],
    ['a JSON array', bytes('[{"key":"a",'), "jq -c '.[]'"],
  ] as const)
    it(`says how to convert ${what}`, () =>
      withNodes({}, async ({ client }) => {
        const input = new PassThrough();
        input.write(content);
        // An array is refused without waiting for the end of its line.
        if (what !== 'a JSON array') input.end();
        expect(await loadDump(client, input).catch(String)).to.contain(advice);
      }));

  it('fails with the error of a batch while it waits for more input', () =>
    withNodes({}, async ({ client }) => {
      const part = { type: 'list', number: 2, isLast: true } as const;
      const items = [
        { key: bytes('list'), value: bytes(''), type: 'list', part },
        // This line does not fit the first batch, and so starts it.
        { key: bytes('large'), value: Buffer.alloc(600_000, 'v') },
      ];
      const input = new PassThrough();
      input.write(items.map((item) => `${formatDumpLine(item)}\n`).join(''));
      expect(await loadDump(client, input).catch(String)).to.contain('part 2 does not follow');
    }));

  it("converts an expiry to a TTL if the cluster's log time is ahead of the wall clock", () =>
    withNodes({}, async ({ client, node }) => {
      const hourMs = 3_600_000;
      node.logTimeMs = () => Date.now() + hourMs;
      const item = { key: bytes('k'), value: bytes('v'), expiresAtMs: Date.now() + 3 * hourMs };
      await loadDump(client, Readable.from([bytes(formatDumpLine(item))]));
      const operations = node.batches.flatMap((batch) => batch.operations ?? []);
      expect(operations[0]?.put?.ttlMs).to.be.closeTo(2 * hourMs, hourMs / 2);
    }));
});
