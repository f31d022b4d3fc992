import { expect } from 'chai';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { StepMigrationReply, StepMigrationRequest } from '../../proto/messages.js';
import { ByteReader } from '../../src/runtime/bytes.js';
import { BackupRepository } from '../../src/backup/format/repository.js';
import { ShardImport, type HashSlotData } from '../../src/backup/restoring/shard-import.js';
import { DirectoryStore } from '../../src/backup/stores/store.js';
import { writeBackup } from '../../src/backup/writing/write-backup.js';
import { decodeStep } from '../../src/shard/migration/migration-step.js';
import { encodeSlotState, SlotOwnership } from '../../src/shard/migration/slot-state.js';
import { slotOf, type Slot } from '../../src/slots/slot.js';
import { TwoShards } from '../shard/support/two-shards.js';
import { createFakeCut, createStringRecord } from './support/fake-cut.js';

/** A fake target shard that replies to a limited number of RPCs, and then loses the next reply. */
class Target {
  readonly shards = new TwoShards([]);
  /** The number of RPCs that still get a reply. */
  left = 0;
  /** The kinds of steps that have arrived. */
  readonly kinds = new Set<string>();

  async stepMigration({ steps, slots }: StepMigrationRequest): Promise<StepMigrationReply> {
    const { shards } = this;
    for (const step of steps.map((each) => decodeStep(new ByteReader(each)))) {
      this.kinds.add(step.kind);
      await shards.step(shards.target, step);
    }
    // The steps have been applied, but the reply is lost.
    if (this.left-- <= 0) throw new Error('interrupted');
    return {
      states: slots.map((slot) => encodeSlotState(shards.stateAt(shards.target, slot as Slot))),
    };
  }
}

const floor = 1.8e15;

describe('the import of a slot from a backup', () => {
  const directory = mkdtempSync(join(tmpdir(), 'quorate-backup-'));
  const repository = new BackupRepository(new DirectoryStore(directory));
  const value = (n: number): Buffer => Buffer.alloc(3000, `value ${n}`);
  const records = Array.from({ length: 1000 }, (_, n) => createStringRecord(`{a}${n}`, value(n)));
  const slot = slotOf(Buffer.from('a'));
  after(() => {
    rmSync(directory, { recursive: true });
  });

  it("resumes and completes after repeated lost replies, and raises the slot's change counter", async () => {
    const { manifest } = await writeBackup(
      repository,
      createFakeCut([{ slot, chunks: [records] }]),
    );
    const homes = manifest.slots.map((each): HashSlotData => ({
      ...each,
      slot,
      totals: each,
      chains: [each],
    }));
    const target = new Target();
    const options = {
      client: target,
      shardId: 1,
      floor,
      repository,
      manifest,
      onDone: () => undefined,
    };
    // Each attempt gets two replies, which is too few to import the slot in one go.
    let interruptions = 0;
    for (let isDone = false; !isDone && interruptions < 20;) {
      target.left = 2;
      isDone = await new ShardImport(options).run(homes).then(
        () => true,
        (error: unknown) => {
          expect(String(error)).to.equal('Error: interrupted');
          interruptions++;
          return false;
        },
      );
    }
    expect(interruptions).to.be.within(3, 10);
    expect(target.kinds).to.include('packedChunk');
    const state = target.shards.stateAt(target.shards.target, slot);
    const { ownership, epoch, change, keys } = state;
    const wanted = { ownership: SlotOwnership.owned, epoch: 1, change: floor, keys: 1000 };
    expect({ ownership, epoch, change, keys }).to.deep.equal(wanted);
    for (const n of [0, 500, 999])
      expect((await target.shards.target.get(`{a}${n}`))?.value).to.deep.equal(value(n));
  });

  it('D84: completes a slot whose change counter a concurrent restore has raised too early', async () => {
    const { manifest } = await writeBackup(
      repository,
      createFakeCut([{ slot, chunks: [records.slice(0, 10)] }]),
    );
    const homes = manifest.slots.map((each): HashSlotData => ({
      ...each,
      slot,
      totals: each,
      chains: [each],
    }));
    const target = new Target();
    const options = {
      client: target,
      shardId: 1,
      floor,
      repository,
      manifest,
      onDone: () => undefined,
    };
    const run = (): Promise<void> => new ShardImport(options).run(homes);
    expect(String(await run().catch((error: unknown) => error))).to.equal('Error: interrupted');
    const progress = { kind: 'changes', after: 9, through: 1e9 + 9 } as const;
    await target.shards.chunk([{ slot, progress, records: [] }]);
    target.left = 100;
    await run();
    const state = target.shards.stateAt(target.shards.target, slot);
    expect(state).to.include({ ownership: SlotOwnership.owned, keys: 10 });
  });

  it('D84: completes a slot although a busy leader rejects the first step of each request once', async () => {
    const { manifest } = await writeBackup(
      repository,
      createFakeCut([{ slot, chunks: [records.slice(0, 10)] }]),
    );
    const homes = manifest.slots.map((each) => ({ ...each, slot, totals: each, chains: [each] }));
    const target = new Target();
    target.left = 100;
    // The leader appends the other steps, and the client then repeats the whole request.
    const stepMigration = async (request: StepMigrationRequest): Promise<StepMigrationReply> => {
      await target.stepMigration({ ...request, steps: request.steps.slice(1) });
      return target.stepMigration(request);
    };
    const options = { shardId: 1, floor, repository, manifest, onDone: () => undefined };
    await new ShardImport({ ...options, client: { stepMigration } }).run(homes);
    const state = target.shards.stateAt(target.shards.target, slot);
    expect(state).to.include({ ownership: SlotOwnership.owned, keys: 10 });
  });

  /** Writes a backup, and returns a function that runs one attempt. */
  async function prepareImport(
    target: Target,
    client: Pick<Target, 'stepMigration'> = target,
  ): Promise<(floor: number) => Promise<void>> {
    const cut = createFakeCut([{ slot, chunks: [records.slice(0, 10)] }]);
    const { manifest } = await writeBackup(repository, cut);
    const homes = manifest.slots.map((each) => ({ ...each, slot, totals: each, chains: [each] }));
    target.left = 100;
    const options = { client, shardId: 1, level: 9, repository, manifest, onDone: () => undefined };
    return (own) => new ShardImport({ ...options, floor: own }).run(homes);
  }

  for (const kind of ['chunk', 'activate'])
    it(`D905: adopts the higher floor that another attempt sends before its ${kind} step`, async () => {
      const target = new Target();
      const progress = { kind: 'changes', after: 9, through: floor + 5 } as const;
      const run = await prepareImport(target, {
        stepMigration: async (request) => {
          if (request.steps.some((each) => decodeStep(new ByteReader(each)).kind === kind))
            await target.shards.chunk([{ slot, progress, records: [] }]);
          return target.stepMigration(request);
        },
      });
      await run(floor);
      const state = target.shards.stateAt(target.shards.target, slot);
      expect(state).to.include({ ownership: SlotOwnership.owned, change: floor + 5 });
    });

  it('D905: continues at the floor however close that is, and takes the gap only beyond it', async () => {
    const changes: number[] = [];
    for (const each of [10, 11, 9]) {
      const target = new Target();
      await (
        await prepareImport(target)
      )(each);
      changes.push(target.shards.stateAt(target.shards.target, slot).change);
    }
    expect(changes).to.deep.equal([10, 11, 1e9 + 9]);
  });

  for (const field of ['sum', 'keys'] as const)
    it(`fails before activating a slot that differs from the manifest in its ${field}`, async () => {
      const { manifest } = await writeBackup(
        repository,
        createFakeCut([{ slot, chunks: [records.slice(0, 10)] }]),
      );
      const homes = manifest.slots.map((each): HashSlotData => ({
        ...each,
        slot,
        chains: [each],
        totals: { ...each, [field]: each[field] + 1 },
      }));
      const target = new Target();
      target.left = 100;
      const options = {
        client: target,
        shardId: 1,
        floor,
        repository,
        manifest,
        onDone: () => undefined,
      };
      const reason: unknown = await new ShardImport(options).run(homes).catch((e: unknown) => e);
      expect(String(reason)).to.match(/differ from the 1[01] of backup .* does not serve/);
      const { ownership } = target.shards.stateAt(target.shards.target, slot);
      expect(ownership).to.equal(SlotOwnership.ready);
    });
});
