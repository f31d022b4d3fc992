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
  const elements = texts.map((text) => text.split(' ').map(toBytes));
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
