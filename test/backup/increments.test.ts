import { expect } from 'chai';
import fc from 'fast-check';
import { rejects } from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { listExtents, type Manifest } from '../../src/backup/format/manifest.js';
import { pruneBackups } from '../../src/backup/retention/prune.js';
import { BackupRepository, manifestPath } from '../../src/backup/format/repository.js';
import { SlotChainReader } from '../../src/backup/format/slot-chain-reader.js';
import { verifyBackup } from '../../src/backup/format/verify.js';
import { writeBackup, type WrittenBackup } from '../../src/backup/writing/write-backup.js';
import { computeRecordChecksum } from '../../src/shard/apply/codecs/content-checksum.js';
import { toFingerprint } from '../../src/shard/export/backup-records.js';
import type { MigrationRecord } from '../../src/shard/migration/migration-step.js';
import { KeyKind } from '../../storage/index.js';
import {
  createFakeCut,
  createStringRecord,
  encodeRecords,
  type FakeSlot,
} from './support/fake-cut.js';
import { MemoryStore } from './support/memory-store.js';
import { cases, hasAllCases, itWithAllCases } from '../support/cases.js';
import { seededBytes } from '../support/seeded-random.js';

/** A model of one slot on a node. */
class SlotModel {
  change = 0;
  readonly records = new Map<string, MigrationRecord>();
  readonly slot: number;

  constructor(slot: number) {
    this.slot = slot;
  }

  /** Writes a record. With `change`, it keeps an old number, as a key that returns from a pin. */
  put(
    key: string,
    value: string,
    kind: MigrationRecord['kind'] = KeyKind.value,
    change?: number,
  ): void {
    const record = createStringRecord(key, value, change ?? ++this.change);
    this.records.set(`${kind}/${key}`, { ...record, kind });
  }

  delete(key: string, kind: MigrationRecord['kind'] = KeyKind.value): void {
    if (this.records.delete(`${kind}/${key}`)) this.change++;
  }

  listRecords(): readonly MigrationRecord[] {
    return [...this.records.values()].sort(
      (a, b) => a.kind - b.kind || Buffer.compare(a.key, b.key),
    );
  }

  toFakeSlot(recordsPerChunk: number): FakeSlot {
    const records = this.listRecords();
    const length = Math.ceil(records.length / recordsPerChunk);
    const chunks = Array.from({ length }, (_, n) =>
      records.slice(n * recordsPerChunk, (n + 1) * recordsPerChunk),
    );
    return { slot: this.slot, change: this.change, chunks };
  }
}

function createFilledSlot(slot: number, keys: number): SlotModel {
  const model = new SlotModel(slot);
  for (let n = 0; n < keys; n++)
    model.put(`user:${slot}:${n}`, seededBytes(4, `${slot}:${n}`).toString('hex'));
  return model;
}

describe('an incremental backup', () => {
  let store: MemoryStore;
  let repository: BackupRepository;
  /** The size of the change lists that the fake nodes have sent. */
  let sentBytes = 0;
  const reset = (): void => {
    store = new MemoryStore();
    repository = new BackupRepository(store);
  };
  beforeEach(reset);

  function create(slots: readonly SlotModel[], recordsPerChunk = 1000): Promise<WrittenBackup> {
    const fakeSlots = slots.map((slot) => slot.toFakeSlot(recordsPerChunk));
    const cut = createFakeCut(fakeSlots, 'made', (list) => (sentBytes += list.byteLength));
    const sizes = { packBytesMax: 200 * recordsPerChunk, blockBytes: 40 * recordsPerChunk };
    return writeBackup(repository, cut, { since: 'latest', sizes });
  }

  async function readSlots({ packs, slots }: Manifest): Promise<readonly string[]> {
    const reader = new SlotChainReader(store, packs, slots);
    const found: string[] = [];
    for (const slot of slots) {
      const blocks: Buffer[] = [];
      for await (const block of reader.read(slot)) blocks.push(block);
      found.push(Buffer.concat(blocks).toString('latin1'));
    }
    return found;
  }

  const encodeSlots = (slots: readonly SlotModel[]): readonly string[] =>
    slots.map((slot) => encodeRecords(slot.listRecords()).toString('latin1'));
  const countStoredBytes = (): number =>
    [...store.files.values()].reduce((sum, { length }) => sum + length, 0);

  async function expectLatest(slots: readonly SlotModel[]): Promise<Manifest> {
    const manifest = await repository.read();
    await verifyBackup(repository, manifest);
    expect(await readSlots(manifest)).to.deep.equal(encodeSlots(slots));
    return manifest;
  }

  it('D89: holds exactly the records of each slot after any changes, recoveries and prunes', async () => {
    const step = fc.record({
      action: fc.oneof(
        { arbitrary: fc.constantFrom('put', 'put', 'delete'), weight: 12 },
        { arbitrary: fc.constantFrom('flush', 'carry', 'rewind'), weight: 1 },
      ),
      slot: fc.nat(1),
      key: fc.string({ unit: fc.constantFrom('\0', 'a', 'b'), maxLength: 2 }),
      kind: fc.constantFrom(KeyKind.value, KeyKind.element, KeyKind.garbage),
      value: fc.string(),
    });
    const nights = fc.array(fc.array(step, { maxLength: 15 }), { minLength: 2, maxLength: 8 });
    let longestChain = 0;
    const property = fc.asyncProperty(
      nights,
      fc.integer({ min: 1, max: 30 }),
      async (all, size) => {
        reset();
        const slots = [createFilledSlot(1, 4), createFilledSlot(2, 0)] as const;
        const expected = new Map<string, readonly string[]>();
        for (const steps of all) {
          for (const { action, slot, key, kind, value } of steps) {
            const model = slots[slot] ?? slots[0];
            if (action === 'put') model.put(key, value, kind);
            else if (action === 'delete') model.delete(key, kind);
            else if (action === 'carry') model.put(key, value, kind, 0);
            else if (action === 'rewind') model.change = Math.floor(model.change / 2);
            else model.records.clear();
          }
          const { manifest } = await create(slots, size);
          expect(await expectLatest(slots)).to.deep.equal(manifest);
          expected.set(manifest.id, encodeSlots(slots));
          longestChain = Math.max(longestChain, manifest.slots[0]?.increments?.length ?? 0);
          await pruneBackups(repository, 2);
          for (const name of await repository.listCompleteBackups())
            expect(await readSlots(await repository.read(name))).to.deep.equal(expected.get(name));
        }
      },
    );
    await fc.assert(property, { numRuns: cases(100) });
    if (hasAllCases) expect(longestChain).to.be.at.least(3);
  });

  it('stores and fetches at most a tenth after 1 % of the small values have changed, in every slot', async () => {
    const slots = Array.from({ length: cases(100) }, (_, slot) => createFilledSlot(slot, 300));
    await create(slots);
    const fullBytes = countStoredBytes();
    for (const model of slots) {
      model.put(`user:${model.slot}:7`, 'changed');
      model.put(`user:${model.slot}:new`, 'added');
      model.delete(`user:${model.slot}:200`);
    }
    sentBytes = 0;
    const { copied } = await create(slots);
    expect(copied.map(({ increments }) => increments?.length)).to.deep.equal(slots.map(() => 1));
    expect(countStoredBytes() - fullBytes).to.be.at.most(fullBytes / 10);
    expect(sentBytes).to.be.at.most(encodeSlots(slots).join('').length / 10);
    await expectLatest(slots);
  });

  it('merges slots and increments of several MiB', async () => {
    const model = new SlotModel(1);
    const value = 'v'.repeat(100_000);
    for (let n = 0; n < 40; n++) model.put(`key-${n}`, value);
    await create([model], 7);
    for (let n = 0; n < 40; n += 3) model.put(`key-${n}`, `new ${value}`);
    model.delete('key-8');
    await create([model], 7);
    expect((await expectLatest([model])).slots[0]?.increments).to.have.length(1);
  });

  it('D89: copies a slot whole if a record differs from the base despite its change number and fingerprint', async () => {
    const seen = new Map<number, string>();
    let pair: readonly [string, string] | undefined;
    for (let n = 0; pair === undefined; n++) {
      const value = createHash('md5').update(String(n)).digest('hex');
      const { kind, key, stored = key } = createStringRecord('a', value);
      const fingerprint = toFingerprint(computeRecordChecksum(kind, key, stored), key);
      const other = seen.get(fingerprint);
      if (other !== undefined) pair = [other, value];
      seen.set(fingerprint, value);
    }
    const model = new SlotModel(1);
    model.put('a', pair[0]);
    await create([model]);
    model.put('a', pair[1], KeyKind.value, 1);
    model.put('b', 'new');
    await create([model]);
    expect((await expectLatest([model])).slots[0]?.increments).to.equal(undefined);
  });

  it('D89: deletes the right one of two neighbouring set members that have the same CRC-32', async () => {
    const model = new SlotModel(1);
    for (const member of ['buckeroo', 'plumless']) model.put(member, '', KeyKind.element, 1);
    const [first, second] = model
      .listRecords()
      .map(({ kind, key, stored = key }) => computeRecordChecksum(kind, key, stored));
    expect(first).to.equal(second);
    model.put('set', 'metadata');
    await create([model]);
    model.delete('buckeroo', KeyKind.element);
    await create([model]);
    await expectLatest([model]);
  });

  itWithAllCases(
    'D90: renews chains after 16 to 31 increments, in different backups, so that prune frees them',
    async () => {
      const slots = [0, 1024, 16_383].map((slot) => createFilledSlot(slot, 50));
      const renewals: number[][] = [[], [], []];
      const { manifest: first } = await create(slots);
      for (let night = 1; night <= 33; night++) {
        for (const model of slots) model.put(`night-${night}`, 'x');
        for (const [n, slot] of (await create(slots)).manifest.slots.entries())
          if (slot.increments === undefined) renewals[n]?.push(night);
      }
      expect(renewals).to.deep.equal([[17], [18], [32]]);
      await pruneBackups(repository, 1);
      const { packs, slots: chains } = await expectLatest(slots);
      const used = new Set(chains.flatMap(listExtents).map(([pack]) => pack));
      expect((await store.list('data')).size).to.equal(used.size);
      expect(packs).to.not.deep.include(first.packs[0]);
    },
  );

  it('D90: renews a chain that holds more obsolete data than live data', async () => {
    const model = createFilledSlot(1, 10);
    await create([model]);
    const lengths: number[] = [];
    for (let night = 0; night < 4; night++) {
      for (let n = 0; n < 4; n++) model.put(`user:1:${n}`, 'new value');
      lengths.push((await create([model])).manifest.slots[0]?.increments?.length ?? 0);
    }
    expect(lengths).to.deep.equal([1, 2, 3, 0]);
  });

  it('starts a new chain without reading the base if no old record is left', async () => {
    const model = createFilledSlot(1, 10);
    const { manifest: first } = await create([model]);
    store.files.delete(`data/${first.packs[0]?.sha256 ?? ''}`);
    model.records.clear();
    model.put('after the flush', 'x');
    await create([model]);
    expect((await expectLatest([model])).slots[0]?.increments).to.equal(undefined);
  });

  it('starts a new chain if all records of a slot with several chunks were overwritten', async () => {
    const model = createFilledSlot(1, 10);
    await create([model], 3);
    for (let n = 0; n < 10; n++) model.put(`user:1:${n}`, 'new value');
    await create([model], 3);
    expect((await expectLatest([model])).slots[0]?.increments).to.equal(undefined);
  });

  it('adds no increment if only the metadata of a slot has changed', async () => {
    const model = createFilledSlot(1, 10);
    await create([model]);
    model.change++;
    const { copied, writtenBytes } = await create([model]);
    expect([copied, writtenBytes]).to.deep.equal([[], 0]);
    expect((await expectLatest([model])).slots[0]?.change).to.equal(model.change);
  });

  it('writes format 2 for a full and for an incremental backup', async () => {
    const model = createFilledSlot(1, 10);
    const readFormat = ({ manifest }: WrittenBackup): string | undefined =>
      /^\{"format":(\d+),/.exec(String(store.files.get(manifestPath(manifest.id))))?.[1];
    expect(readFormat(await create([model]))).to.equal('2');
    model.put('a', 'b');
    expect(readFormat(await create([model]))).to.equal('2');
  });

  it('fails verification if the base is damaged, or if a chain lacks an increment', async () => {
    const model = createFilledSlot(1, 10);
    const { manifest: first } = await create([model]);
    model.delete('user:1:3');
    const { manifest } = await create([model]);
    const slots = manifest.slots.map((slot) => ({ ...slot, increments: [] }));
    await rejects(
      verifyBackup(repository, { ...manifest, slots }),
      /has 10 keys, and should have 9/,
    );
    store.files.get(`data/${first.packs[0]?.sha256 ?? ''}`)?.fill(0, 40, 50);
    await rejects(verifyBackup(repository, manifest), /pack \w+ is damaged/);
  });

  for (const problem of ['damaged', 'missing', 'truncated'])
    it(`copies the changed and unchanged slots of a ${problem} pack whole, and shares the others`, async () => {
      const slots = Array.from({ length: 12 }, (_, slot) => createFilledSlot(slot, 10));
      const { manifest: first } = await create(slots);
      const [index = 0, from = 0] = first.slots[0]?.places[0] ?? [];
      const affected = first.slots
        .filter(({ places }) => places[0]?.[0] === index)
        .map(({ slot }) => slot);
      expect(affected.length).to.be.within(2, 10);
      const name = first.packs[index]?.sha256 ?? '';
      const pack = store.files.get(`data/${name}`) ?? Buffer.alloc(0);
      if (problem === 'damaged') pack.fill(0, from + 20, from + 30);
      else if (problem === 'missing') store.files.delete(`data/${name}`);
      else store.files.set(`data/${name}`, pack.subarray(0, 30));
      slots[0]?.put('a', 'b');
      const { copied, unreadablePacks } = await create(slots);
      expect(unreadablePacks).to.deep.equal([name]);
      expect(copied.map(({ slot }) => slot)).to.have.members(affected);
      await expectLatest(slots);
      expect((await create(slots)).unreadablePacks).to.deep.equal([]);
    });
});
