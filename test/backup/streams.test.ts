import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect } from 'chai';
import { KeyKind } from '../../storage/index.js';
import { BackupRepository } from '../../src/backup/format/repository.js';
import { DirectoryStore } from '../../src/backup/stores/store.js';
import { writeBackup } from '../../src/backup/writing/write-backup.js';
import { decodeValue, encodeValue } from '../../src/shard/apply/codecs/value-codec.js';
import { encodeElement } from '../../src/shard/values/element-codec.js';
import { encodeConsumer } from '../../src/shard/values/stream/stream-codec.js';
import { createFakeCut, createStringRecord } from './support/fake-cut.js';

describe('a backup with the records of a stream', () => {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-backup-'));
  const repository = new BackupRepository(new DirectoryStore(directory));
  after(() => {
    rmSync(directory, { recursive: true });
  });

  it('D122: says so in its manifest, which has format 2', async () => {
    // The elements of a deleted stream suffice.
    const stored = encodeElement({ type: 'stream', change: 1, content: Buffer.alloc(0) });
    const element = { kind: KeyKind.element, key: Buffer.alloc(20), change: 1, stored };
    const string = createStringRecord('a', 'b');
    const formats: unknown[] = [];
    for (const records of [[string], [string, element]]) {
      const cut = createFakeCut([{ slot: 1, chunks: [records] }]);
      const { manifest } = await writeBackup(repository, cut);
      const text = readFileSync(join(directory, 'backups', `${manifest.id}.json`), 'utf8');
      formats.push([(JSON.parse(text) as { format: number }).format, manifest.hasStreams]);
    }
    expect(formats).to.deep.equal([
      [2, undefined],
      [2, true],
    ]);
  });

  it("keeps format 2 for a consumer's active time, which 0.3.0 ignores as trailing bytes", async () => {
    const consumer = {
      name: Buffer.of(),
      number: 1,
      seenMs: 9,
      pendingCount: 0,
      firstPendingId: 0n,
    };
    const [plain, content] = [
      encodeConsumer({ ...consumer, activeMs: 9 }),
      encodeConsumer({ ...consumer, activeMs: 5 }),
    ];
    expect(content.subarray(0, -8)).to.deep.equal(plain);
    const stored = encodeElement({ type: 'stream', change: 1, content });
    const element = { kind: KeyKind.element, key: Buffer.alloc(20), change: 1, stored };
    const cut = createFakeCut([{ slot: 1, chunks: [[createStringRecord('a', 'b'), element]] }]);
    expect((await writeBackup(repository, cut)).manifest.needsLevel6).to.equal(undefined);
  });

  it('needs level 6 if a hash field has an expiry', async () => {
    const stored = encodeElement({ type: 'expiringField', change: 1, content: Buffer.alloc(8) });
    const element = { kind: KeyKind.element, key: Buffer.alloc(20), change: 1, stored };
    const cut = createFakeCut([{ slot: 1, chunks: [[createStringRecord('a', 'b'), element]] }]);
    expect((await writeBackup(repository, cut)).manifest.needsLevel6).to.equal(true);
  });

  it('has format 3, and needs level 6, if a value names its lease', async () => {
    const string = createStringRecord('a', 'b');
    const lease = { key: Buffer.from('lease'), revision: 1 };
    const stored = Buffer.from(
      encodeValue({ ...decodeValue(string.stored ?? Buffer.of()), lease }),
    );
    const { manifest } = await writeBackup(
      repository,
      createFakeCut([{ slot: 1, chunks: [[{ ...string, stored }]] }]),
    );
    expect(readFileSync(join(directory, 'backups', `${manifest.id}.json`), 'utf8')).to.contain(
      '"format":3',
    );
  });
});
