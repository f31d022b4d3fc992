import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { RdbFileWriter, type KeyToWrite } from '../../src/rdb/file-writer.js';
import { toBytes, type Element } from '../../src/rdb/format.js';
import { decodeFile } from './samples.js';

async function writeFile(
  fill: (writer: RdbFileWriter) => Promise<unknown>,
  isForValkey = false,
): Promise<Buffer> {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-rdb-'));
  const descriptor = openSync(join(directory, 'dump.rdb'), 'w+');
  try {
    const writer = new RdbFileWriter(descriptor, isForValkey);
    await fill(writer);
    writer.finish();
    return readFileSync(descriptor);
  } finally {
    closeSync(descriptor);
    rmSync(directory, { recursive: true });
  }
}

function buildKey(type: KeyToWrite['type'], texts: readonly string[]): KeyToWrite {
  const elements = texts.map((text) => text.split(' ').map((word) => Buffer.from(word, 'latin1')));
  return { database: 1, key: toBytes('k'), expiresAtMs: 5, type, elements };
}

describe('the writer of RDB files', () => {
  it('gives a file the lowest version that holds its data', async () => {
    const group = ['GROUP g 1-0 -1', 'CONSUMER g c 9', 'PENDING g 1-0 c 2 8'];
    const entries = Array.from({ length: 250 }, (_, n) => `ENTRY ${n + 1}-${n % 3} f${n % 2} ${n}`);
    for (const [type, texts, ...headers] of [
      ['zset', ['a -inf', 'b 0.1'], 'REDIS0009', 'REDIS0009'],
      ['stream', [...entries, ...group, 'HEAD 300-0 260 7-7'], 'REDIS0010', 'REDIS0010'],
      ['stream', [`ENTRY 1-0 f ${'x'.repeat(16_378)}`, 'HEAD 1-0 1 0-0'], 'REDIS0014', 'VALKEY080'],
      ['expiringHash', ['a 1', 'b 2 9000000000000'], 'REDIS0012', 'VALKEY080'],
    ] as const)
      for (const [index, header] of headers.entries()) {
        const file = await writeFile(
          (writer) => writer.writeKey(buildKey(type, texts)),
          index === 1,
        );
        expect(file.toString('latin1', 0, 9)).to.equal(header);
        expect((await decodeFile(file))['1 k']?.slice(1)).to.deep.equal([5, ...texts]);
      }
  });

  it('D747: keeps each consumer and pending entry in its group if all groups come first, as in a snapshot', async () => {
    const entries = ['ENTRY 1-0 f v', 'ENTRY 2-0 f v'];
    // The first two names are equal if they are decoded as UTF-8.
    const groups = ['GROUP \xfe 2-0 2', 'GROUP \xff 1-0 1', 'GROUP unused 0-0 -1'];
    const members = [
      ['CONSUMER \xfe ann 9', 'PENDING \xfe 1-0 ann 2 8', 'PENDING \xfe 2-0 ann 1 7'],
      ['CONSUMER \xff ann 6', 'CONSUMER \xff idle 5', 'PENDING \xff 1-0 ann 3 4'],
    ];
    const head = 'HEAD 2-0 2 0-0';
    const key = buildKey('stream', [...entries, ...groups, ...members.flat(), head]);
    const file = await writeFile((writer) => writer.writeKey(key));
    expect((await decodeFile(file))['1 k']?.slice(2)).to.deep.equal([
      ...entries,
      ...groups.flatMap((group, at) => [group, ...(members[at] ?? [])]),
      head,
    ]);
  });

  it('leaves no trace of a key that is empty or fails, even if a part is on disk', async () => {
    const texts = Array.from({ length: 30 }, (_, n) => String(n).padEnd(100_000, 'x'));
    function* failLate(): Generator<Element> {
      for (const text of texts) yield [toBytes(text)];
      throw new Error('lost');
    }
    const file = await writeFile(async (writer) => {
      expect(await writer.writeKey(buildKey('stream', ['ENTRY 1-0 f v']))).to.equal(false);
      await writer.writeKey(buildKey('list', texts));
      expect(await writer.writeKey(buildKey('set', []))).to.equal(false);
      await rejects(writer.writeKey({ ...buildKey('set', []), elements: failLate() }), /lost/);
    });
    expect(await decodeFile(file)).to.deep.equal({ '1 k': ['list', 5, ...texts] });
  });
});
