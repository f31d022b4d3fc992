import { expect } from 'chai';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { BackupRepository } from '../../src/backup/format/repository.js';
import { readDumpItems } from '../../src/backup/values/read-items.js';
import { DirectoryStore } from '../../src/backup/stores/store.js';
import { writeBackup } from '../../src/backup/writing/write-backup.js';
import { encodeValue } from '../../src/shard/apply/codecs/value-codec.js';
import type { MigrationRecord } from '../../src/shard/migration/migration-step.js';
import { collectionIdBytes, encodeElement } from '../../src/shard/values/element-codec.js';
import { KeyKind } from '../../storage/index.js';
import { createFakeCut } from './support/fake-cut.js';

const change = 1;
const birth = Buffer.alloc(collectionIdBytes, 7);

/** Creates the metadata record of a list whose two elements are stored as separate records. */
function createListMetadata(): MigrationRecord {
  const bytes = Buffer.concat([birth, Buffer.alloc(24)]);
  bytes.writeBigUInt64BE(2n, collectionIdBytes);
  const state = { revision: change, ordinal: 0, expiresAtMs: 0 };
  const stored = encodeValue({ ...state, type: 'list', isExpanded: true, bytes });
  return { kind: KeyKind.value, key: Buffer.from('a'), change, stored };
}

function createElement(number: number): MigrationRecord {
  const key = Buffer.concat([birth, Buffer.alloc(6), Buffer.of(number)]);
  const stored = encodeElement({ type: 'list', change, content: Buffer.from(String(number)) });
  return { kind: KeyKind.element, key, change, stored };
}

describe('exporting the keys of a backup as a dump', () => {
  const repository = new BackupRepository(
    new DirectoryStore(mkdtempSync(join(tmpdir(), 'quorate-backup-'))),
  );
  after(() => {
    rmSync(repository.store.name, { recursive: true });
  });

  it('exports a whole list, but fails if one of its elements is missing', async () => {
    const ends = async (...records: readonly MigrationRecord[]): Promise<readonly unknown[]> => {
      const { manifest } = await writeBackup(
        repository,
        createFakeCut([{ slot: 15_495, chunks: [records] }]),
      );
      const found = [];
      for await (const { part } of readDumpItems(repository, manifest, Buffer.from('a')))
        found.push(part?.isLast);
      return found;
    };
    expect(await ends(createListMetadata(), createElement(1), createElement(2))).to.deep.equal([
      true,
    ]);
    const reason: unknown = await ends(createListMetadata(), createElement(2)).catch(
      (error: unknown) => error,
    );
    expect(String(reason)).to.match(/^Unhealthy: the key "a" is damaged: .* is 2, but .* hold 1/);
  });
});
