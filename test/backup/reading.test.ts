import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { MiB } from '../../src/runtime/bytes.js';
import { BackupRepository } from '../../src/backup/format/repository.js';
import type { Manifest } from '../../src/backup/format/manifest.js';
import { PackReader } from '../../src/backup/format/packs.js';
import { readDumpItems } from '../../src/backup/values/read-items.js';
import type { Cut } from '../../src/backup/cut/slot-source.js';
import { verifyBackup } from '../../src/backup/format/verify.js';
import { SnapshotReader } from '../../src/backup/cut/snapshot-reader.js';
import { writeBackup } from '../../src/backup/writing/write-backup.js';
import { parseBulkStrings } from '../../src/cli/kv/collection-parts.js';
import { encodeValue } from '../../src/shard/apply/codecs/value-codec.js';
import { collectionIdBytes, encodeElement } from '../../src/shard/values/element-codec.js';
import { KeyKind } from '../../storage/index.js';
import { itWithAllCases } from '../support/cases.js';
import {
  encodeRecords,
  createFakeCut,
  createStringRecord,
  type FakeSlot,
} from './support/fake-cut.js';
import { MemoryStore } from './support/memory-store.js';
import { seededBytes } from '../support/seeded-random.js';

const sum = (numbers: readonly number[]): number => numbers.reduce((a, b) => a + b, 0);

/** Each slot is first written on one of seven nights, so neighbouring slots end up in different packs. */
function slotsOfNight(night: number): readonly FakeSlot[] {
  const slots = Array.from({ length: 280 }, (_, slot) => slot).filter((slot) => slot % 7 <= night);
  return slots.map((slot) => {
    const change = slot % 7;
    return {
      slot,
      change,
      chunks: [[createStringRecord(`key-${slot}`, `value ${slot} of night ${change}`)]],
    };
  });
}

describe('reading a backup', () => {
  let store: MemoryStore;
  let repository: BackupRepository;
  const create = async (slots: readonly FakeSlot[]): Promise<Manifest> =>
    (await writeBackup(repository, createFakeCut(slots), { since: 'latest' })).manifest;
  const printed = async (manifest: Manifest): Promise<readonly Buffer[]> => {
    const values: Buffer[] = [];
    for await (const { value } of readDumpItems(repository, manifest, Buffer.alloc(0)))
      values.push(Buffer.from(value));
    return values;
  };
  beforeEach(() => {
    store = new MemoryStore();
    repository = new BackupRepository(store);
  });

  it('fetches each data file only once, even after six incremental backups', async () => {
    for (let night = 0; night <= 6; night++) await create(slotsOfNight(night));
    const manifest = await repository.read();
    const packBytes = manifest.packs.map(({ bytes }) => bytes);
    expect(packBytes.length).to.be.greaterThan(20);
    store.packReads = [];
    expect((await printed(manifest)).map(String)).to.deep.equal(
      manifest.slots.map(({ slot }) => `value ${slot} of night ${slot % 7}`),
    );
    expect(store.packReads).to.have.length(packBytes.length);
    expect(sum(store.packReads)).to.be.at.most(sum(packBytes));
    store.packReads = [];
    await verifyBackup(repository, manifest);
    expect(store.packReads).to.have.members([...packBytes, Math.max(...packBytes) - 1]);
  });

  it('D581: fails a verification and a new backup if the store returns wrong ranges of intact files', async () => {
    const manifest = await create(slotsOfNight(0));
    const read = store.read.bind(store);
    store.read = (path, part) =>
      read(path, part && path.startsWith('data/') ? { ...part, from: 0 } : part);
    await rejects(verifyBackup(repository, manifest), /memory cannot serve a restore/);
    await rejects(
      writeBackup(repository, createFakeCut(slotsOfNight(1))),
      /could not serve a restore/,
    );
    expect(await repository.listCompleteBackups()).to.deep.equal([manifest.id]);
  });

  itWithAllCases(
    'prefetches only a bounded amount of a data file, and skips large unneeded ranges',
    async () => {
      const { packs, slots } = await create([
        { slot: 1, chunks: [[createStringRecord('a', seededBytes(MiB))]] },
      ]);
      const [[, from, length] = [0, 0, 0]] = slots[0]?.places ?? [];
      const path = `data/${packs[0]?.sha256 ?? ''}`;
      const block = (await store.read(path, { from, length })) ?? Buffer.alloc(0);
      await store.write(path, Buffer.concat(Array.from({ length: 20 }, () => block)));
      const plan = Array.from({ length: 10 }, (_, n) => ({
        places: [[0, 2 * n * length, length] as [number, number, number]],
      }));
      const reader = new PackReader(store, { packs, slots: plan });
      store.packReads = [];
      const fetched: number[] = [];
      for (const { places } of plan)
        for await (const records of reader.read(places))
          if (records.byteLength > MiB) fetched.push(sum(store.packReads) / length);
      expect(fetched).to.deep.equal([7, 7, 7, 7, 7, 7, 7, 10, 10, 10]);
    },
  );

  it('exports a set of 2,500 members as commands of at most 1,000, so that each fits in one transaction', async () => {
    const [count, change, birth] = [2500, 1, Buffer.alloc(collectionIdBytes, 7)];
    const bytes = Buffer.concat([birth, Buffer.alloc(24)]);
    bytes.writeBigUInt64BE(BigInt(count), collectionIdBytes);
    const state = { revision: change, ordinal: 0, expiresAtMs: 0 };
    const stored = encodeValue({ ...state, type: 'set', isExpanded: true, bytes });
    const elements = Array.from({ length: count }, (_, n) => ({
      kind: KeyKind.element,
      key: Buffer.concat([birth, Buffer.alloc(4), Buffer.from(String(n))]),
      change,
      stored: encodeElement({ type: 'set', change, content: Buffer.alloc(0) }),
    }));
    const head = { kind: KeyKind.value, key: Buffer.from('a'), change, stored };
    const lines = await printed(await create([{ slot: 15_495, chunks: [[head, ...elements]] }]));
    expect(lines.map((line) => parseBulkStrings(line).length)).to.deep.equal([1000, 1000, 500]);
  });

  const one: readonly FakeSlot[] = [{ slot: 1, chunks: [[createStringRecord('a', '1')]] }];

  for (const field of ['sum', 'keys', 'bytes'] as const)
    it(`fails verification if a slot differs from the manifest in its ${field}`, async () => {
      const manifest = await create(one);
      const slots = manifest.slots.map((slot) => ({ ...slot, [field]: slot[field] + 1 }));
      await rejects(
        verifyBackup(repository, { ...manifest, slots }),
        /slot 1 of backup \S+ has 1 keys/,
      );
    });

  it('fails if a data file is truncated', async () => {
    const manifest = await create(one);
    const path = `data/${manifest.packs[0]?.sha256 ?? ''}`;
    await store.write(path, (await store.read(path, { from: 0, length: 30 })) ?? Buffer.alloc(0));
    await rejects(printed(manifest), /is missing or incomplete/);
    await verifyBackup(repository, await create(one));
  });

  it('is part of creating a backup, so creation fails if the storage has corrupted a data file', async () => {
    const write = store.write.bind(store);
    store.write = (path, bytes) =>
      write(path, /^data\/\w+$/.test(path) ? Buffer.from(bytes).fill(0, 0, 16) : bytes);
    await rejects(create(one), /pack \w+ is damaged/);
    expect(await repository.listCompleteBackups()).to.deep.equal([]);
  });
});

describe("an incremental backup that reads a node's snapshot", () => {
  /**
   * Creates a cut whose node returns at most `perReply` slots in a reply, and appends each slot
   * that it sends to `sent`.
   */
  function createCut(slots: readonly FakeSlot[], perReply: number, sent: number[]): Cut {
    const reader = new SnapshotReader(
      slots.map(({ slot }) => slot),
      async (asked) => {
        await nextTurn();
        const parts = asked.slice(0, perReply).map((slot) => {
          sent.push(slot);
          const records = encodeRecords(
            slots.find((each) => each.slot === slot)?.chunks.flat() ?? [],
          );
          return { slot, records, next: new Uint8Array(), end: true };
        });
        return { parts };
      },
    );
    const cut = createFakeCut(slots);
    const sources = cut.sources.map(({ metadata }) => ({
      metadata,
      readChunks: () => reader.readChunks(metadata.slot),
      skip: () => {
        reader.skip(metadata.slot);
      },
    }));
    return { ...cut, sources };
  }

  for (const perReply of [1, 5, 1000])
    it(`fetches each new slot once and no other, with up to ${perReply} slots in a reply`, async () => {
      const repository = new BackupRepository(new MemoryStore());
      for (const [night, count] of [
        [5, 240],
        [6, 40],
      ] as const) {
        const sent: number[] = [];
        const cut = createCut(slotsOfNight(night), perReply, sent);
        const { copied } = await writeBackup(repository, cut, { since: 'latest' });
        expect(sent).to.have.length(count);
        expect(sent).to.have.members(copied.map(({ slot }) => slot));
      }
    });
});
