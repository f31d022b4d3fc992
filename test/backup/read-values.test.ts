import { expect } from 'chai';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { AttachedKeys } from '../../src/backup/values/attached-keys.js';
import { readValues, type ReadOptions } from '../../src/backup/values/read-values.js';
import { listCutRuns } from '../../src/backup/values/record-runs.js';
import { BackupRepository } from '../../src/backup/format/repository.js';
import { DirectoryStore } from '../../src/backup/stores/store.js';
import { writeBackup } from '../../src/backup/writing/write-backup.js';
import { DumpFile } from '../../src/cli/kv/dump-file.js';
import { exportBackup } from '../../src/cli/redis/export/snapshot-export.js';
import { encodeValue, type StoredValue } from '../../src/shard/apply/codecs/value-codec.js';
import {
  createLease,
  encodeBucket,
  encodeBucketKey,
  encodeLease,
} from '../../src/shard/apply/leases/lease-codec.js';
import type { MigrationRecord } from '../../src/shard/migration/migration-step.js';
import {
  collectionIdBytes,
  encodeElement,
  metadataBytes,
} from '../../src/shard/values/element-codec.js';
import { encodeExpiringField } from '../../src/shard/values/field-expiry/field-codec.js';
import { slotOf } from '../../src/slots/slot.js';
import { KeyKind } from '../../storage/index.js';
import { decodeFile } from '../rdb/samples.js';
import { createFakeCut, createStringRecord, type FakeSlot } from './support/fake-cut.js';

const change = 1;
const hourMs = 3_600_000;

function createValue(key: string, value: Partial<StoredValue>): MigrationRecord {
  const stored = encodeValue({
    revision: change,
    ordinal: 0,
    expiresAtMs: 0,
    bytes: Buffer.from('v'),
    ...value,
  });
  return { kind: KeyKind.value, key: Buffer.from(key), change, stored };
}

/** Creates the value record of an expanded collection. Every byte of its collection id is `id`. */
function createHead(
  key: string,
  type: 'list' | 'hash',
  id: number,
  count: number,
): MigrationRecord {
  const bytes = Buffer.alloc(metadataBytes).fill(id, 0, collectionIdBytes);
  bytes.writeBigUInt64BE(BigInt(count), collectionIdBytes);
  return createValue(key, { type, isExpanded: true, bytes });
}

function createItem(id: number, index: number): MigrationRecord {
  const key = Buffer.concat([
    Buffer.alloc(collectionIdBytes, id),
    Buffer.alloc(6),
    Buffer.of(index),
  ]);
  const stored = encodeElement({ type: 'list', change, content: Buffer.from(`${id}.${index}`) });
  return { kind: KeyKind.element, key, change, stored };
}

function createField(id: number, name: string, expiresAtMs: number): MigrationRecord {
  const key = Buffer.concat([
    Buffer.alloc(collectionIdBytes, id),
    Buffer.alloc(4),
    Buffer.from(name),
  ]);
  const content = encodeExpiringField(Buffer.from('v'), expiresAtMs);
  const stored = encodeElement({ type: 'expiringField', change, content });
  return { kind: KeyKind.element, key, change, stored };
}

/** Describes each part as its key, its expiry and its elements. */
async function describeValues(
  slots: readonly FakeSlot[],
  { logTimeMs = 1000, ...options }: Partial<ReadOptions> & { readonly logTimeMs?: number } = {},
): Promise<readonly string[]> {
  const runs = listCutRuns(createFakeCut(slots)).map((run) => ({ ...run, logTimeMs }));
  const found: string[] = [];
  for await (const part of readValues(runs, { attachedKeys: new AttachedKeys(), ...options }))
    found.push([part.key, part.expiresAtMs, ...part.elements.flat()].join(' '));
  return found;
}

describe('reading the values of a cut', () => {
  it('D608: joins the elements of a collection that is halfway on its way to a pin', async () => {
    const pin = (slot: number, key: string, records: readonly MigrationRecord[]): FakeSlot => ({
      slot,
      pin: { key: Buffer.from(key), isPrefix: false },
      chunks: [records],
    });
    const found = await describeValues([
      {
        slot: slotOf(Buffer.from('t')),
        chunks: [[createHead('{t}a', 'list', 7, 3)], [createItem(7, 3)]],
      },
      pin(16_384, '{t}a', [createItem(7, 1), createItem(7, 2)]),
      pin(16_385, '{t}b', [createStringRecord('{t}b', 'v')]),
    ]);
    expect(found).to.deep.equal(['{t}b 0 v', '{t}a 0 7.1 7.2 7.3']);
  });

  it('yields each key once, however few collections fit into memory', async () => {
    const values = [
      createHead('a', 'list', 3, 1),
      createStringRecord('b', 'v'),
      createHead('c', 'list', 1, 2),
      createHead('d', 'list', 4, 1),
    ];
    // The elements with the id 2 are those of a deleted list.
    const items = [
      createItem(1, 1),
      createItem(1, 2),
      createItem(2, 1),
      createItem(3, 1),
      createItem(4, 1),
    ];
    const read = (joinBytesMax: number): Promise<readonly string[]> =>
      describeValues([{ slot: 1, chunks: [values, items] }], { joinBytesMax });
    expect(await read(10_000)).to.deep.equal(['b 0 v', 'c 0 1.1 1.2', 'a 0 3.1', 'd 0 4.1']);
    expect(await read(1)).to.deep.equal(['b 0 v', 'a 0 3.1', 'c 0 1.1 1.2', 'd 0 4.1']);
  });

  it('D609: converts expiries from a log time that is ahead, and omits what has expired', async () => {
    const logTimeMs = 10 * hourMs;
    const records = [
      createValue('gone', { expiresAtMs: logTimeMs }),
      createHead('hash', 'hash', 1, 2),
      createValue('soon', { expiresAtMs: logTimeMs + 19_000 }),
      createField(1, 'f', logTimeMs - 1),
      createField(1, 'g', logTimeMs + 38_000),
    ];
    const read = (wallMs: number): Promise<readonly string[]> =>
      describeValues([{ slot: 1, chunks: [records] }], { logTimeMs, wallMs });
    // While log time is ahead, it advances by 19 s in 20 s.
    expect(await read(hourMs)).to.deep.equal([
      `soon ${hourMs + 20_000} v`,
      `hash 0 g v ${hourMs + 40_000}`,
    ]);
    // An ordinary difference between two clocks changes no expiry.
    expect(await read(logTimeMs - 500)).to.deep.equal([
      `soon ${logTimeMs + 19_000} v`,
      `hash 0 g v ${logTimeMs + 38_000}`,
    ]);
  });
});

describe('the export of a backup', () => {
  it('omits a key that only a lease in a later slot lists, but not one that was written again', async () => {
    const lease = createLease(slotOf(Buffer.from('lease')), change, 1000);
    const members = ['attached', 'detached'].map((key) => ({
      key: Buffer.from(key),
      revision: change,
      ordinal: 0,
    }));
    const bucket = {
      kind: KeyKind.element,
      key: encodeBucketKey(lease, 0),
      change,
      stored: encodeBucket(members, change),
    };
    const cut = createFakeCut([
      {
        slot: 1,
        chunks: [[createStringRecord('attached', 'v'), createStringRecord('detached', 'w', 2)]],
      },
      { slot: 2, chunks: [[createValue('lease', encodeLease(lease, change)), bucket]] },
    ]);
    const directory = mkdtempSync(join(tmpdir(), 'quorate-export-'));
    try {
      const [location, path] = [join(directory, 'backups'), join(directory, 'dump.rdb')];
      await writeBackup(new BackupRepository(new DirectoryStore(location)), cut);
      const counts = await exportBackup(
        { location },
        { file: new DumpFile(path), isForValkey: false },
      );
      expect(counts).to.include({ keys: 1, leasedKeys: 1, isSnapshot: true });
      expect(await decodeFile(readFileSync(path))).to.deep.equal({
        '0 detached': ['string', 0, 'w'],
      });
    } finally {
      rmSync(directory, { recursive: true });
    }
  });
});
