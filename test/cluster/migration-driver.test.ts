import { expect } from 'chai';
import { toEmptyStepArgs } from '../../src/shard/migration/migration-step.js';
import { SlotOwnership } from '../../src/shard/migration/slot-state.js';
import { toSlotOrPin } from '../../src/slots/slot.js';
import { bytes } from '../shard/support/command-texts.js';
import { sayOfPin } from '../shard/support/pinning.js';
import { reportOf, targetShard } from '../shard/support/two-shards.js';
import { DrivenMigration } from './driven-migration.js';

async function driven(
  { keys, size }: { readonly keys: number; readonly size: number },
  run: (migration: DrivenMigration) => Promise<void>,
): Promise<void> {
  const migration = new DrivenMigration();
  await migration.write(keys, size);
  try {
    await run(migration);
  } finally {
    await migration.close();
  }
}

const kindsOf = ({ told }: DrivenMigration): readonly string[] => told.map(({ kind }) => kind);

describe('a migration of hash slots between shards', () => {
  it('respects its rate limit, and applies a new rate immediately', () =>
    driven({ keys: 80, size: 10_000 }, async (migration) => {
      migration.change({ bytesPerSecond: 40_000 });
      migration.begin();
      await migration.pass(15_000);
      expect(migration.driver.stats.bytes).to.be.within(500_000, 900_000);
      expect(migration.ended).to.equal(false);
      migration.change({ bytesPerSecond: 100_000_000 });
      expect(await migration.until(() => migration.ended)).to.be.below(1000);
      expect(kindsOf(migration)).to.deep.equal(['moveSlots']);
      expect(migration.atTarget).to.equal(SlotOwnership.owned);
    }));

  it('D86: sends packed chunks', () =>
    driven({ keys: 80, size: 10_000 }, async (migration) => {
      migration.begin();
      await migration.until(() => migration.ended);
      expect(migration.requests.flat()).to.include('packedChunk');
      expect(migration.driver.stats.records, 'each record travels once').to.equal(80);
      expect(kindsOf(migration)).to.deep.equal(['moveSlots']);
    }));

  for (const [targetMs, chunksMax] of [
    [0, 4],
    [300, 1],
  ] as const)
    it(`sends up to ${chunksMax} packed chunks at a time to a target that answers in ${targetMs} ms`, () =>
      driven({ keys: 130, size: 100_000 }, async (migration) => {
        migration.targetMs = targetMs;
        migration.begin();
        await migration.until(() => migration.ended);
        const counts = migration.requests.map((kinds) =>
          kinds.filter((kind) => kind === 'packedChunk'),
        );
        expect(Math.max(...counts.map(({ length }) => length))).to.equal(chunksMax);
        expect(migration.driver.stats.records, 'each record travels once').to.equal(130);
        expect(kindsOf(migration)).to.deep.equal(['moveSlots']);
      }));

  it('sends lease checkpoints with the activation, and fewer if the target is too slow for them', () =>
    driven({ keys: 1, size: 1 }, async (migration) => {
      const checkpoint = { key: bytes('{a}0'), renewal: 1, generation: 0, remainingMs: 5 };
      migration.listCheckpoints = (bytesMax) => {
        migration.targetMs = bytesMax > 600_000 ? 60_000 : 0;
        return [checkpoint];
      };
      migration.begin();
      await migration.until(() => migration.ended);
      expect(migration.requests.slice(-2)).to.deep.equal(
        Array(2).fill(['checkpoints', 'activate']),
      );
      expect(migration.two.target.machine.leaseCheckpoints.get(checkpoint.key)).to.include({
        remainingMs: 5,
      });
    }));

  it('copies a value of the largest size to a target that needs 5 s to store it', () =>
    driven({ keys: 1, size: 4 * 2 ** 20 }, async (migration) => {
      migration.afterTarget = () => {
        migration.targetMs = migration.requests.at(-1)?.includes('packedChunk') === true ? 5000 : 0;
        return Promise.resolve();
      };
      migration.begin();
      await migration.until(() => migration.ended);
      expect(kindsOf(migration)).to.deep.equal(['moveSlots']);
    }));

  it("continues at the target's cursor, and not with the chunks that it has read ahead, after another leader's request", () =>
    driven({ keys: 80, size: 10_000 }, async (migration) => {
      const { two, slot } = migration;
      migration.afterTarget = async () => {
        if (migration.requests.length > 1) return;
        const part = await two.nextPart(slot);
        if (part !== undefined) await two.chunk([part]);
      };
      migration.begin();
      await migration.until(() => migration.ended);
      expect(migration.driver.stats.records).to.equal(79);
      expect(kindsOf(migration)).to.deep.equal(['moveSlots']);
    }));

  it('D84: scans with ordinary chunks if the target has already applied changes', () =>
    driven({ keys: 3, size: 10 }, async (migration) => {
      const { two, slot } = migration;
      await two.begin();
      await migration.write(1, 20);
      const progress = { kind: 'changes', after: 3, through: 4 } as const;
      await two.chunk([{ slot, progress, records: [] }]);
      migration.begin();
      await migration.until(() => migration.ended);
      expect(kindsOf(migration)).to.deep.equal(['moveSlots']);
    }));

  it('R73: retries with pauses while keys of the slot are being moved to a dedicated slot (pinned), and eventually fails', () =>
    driven({ keys: 1, size: 1 }, async (migration) => {
      const { source } = migration.two;
      const between = { slot: toSlotOrPin(16_384), key: bytes('{a}0'), isPrefix: false };
      const { slot, ...named } = between;
      await sayOfPin(source, { kind: 'pin', pin: slot, id: 7, ...named });
      migration.begin();
      await migration.pass(1000);
      expect(source.index, 'entries in its log').to.be.below(30);
      expect(migration.driver.stats.stallReason).to.match(/being pinned or unpinned/);
      await migration.pass(15_000);
      expect(kindsOf(migration)).to.include('failMigration');
    }));

  it('stops without waiting for the rate limiter when it is cancelled', () =>
    driven({ keys: 80, size: 10_000 }, async (migration) => {
      migration.change({ bytesPerSecond: 1024 });
      migration.begin();
      await migration.pass(1000);
      migration.change({ goal: 'drop' });
      expect(await migration.until(() => migration.ended)).to.be.below(1000);
      expect(kindsOf(migration)).to.deep.equal(['endMigration']);
      expect(migration.atSource).to.equal(SlotOwnership.owned);
      expect(migration.atTarget).to.equal(SlotOwnership.absent);
    }));

  it("R72: records the target as owner when cancelled after the ownership handover, even if the source's new leader has not applied the handover yet", () =>
    driven({ keys: 3, size: 10 }, async (migration) => {
      const { two, slot } = migration;
      await two.begin();
      await two.copyAll();
      await two.freeze(2000);
      await two.seal();
      const slots = [reportOf(slot, two.stateAt(two.target))];
      migration.unapplied.push({ kind: 'handover', id: two.id, peer: targetShard, slots });
      migration.change({ goal: 'drop' });
      migration.begin();
      await migration.until(() => migration.ended);
      expect(kindsOf(migration)).to.deep.equal(['moveSlots']);
      expect(migration.atSource).to.equal(SlotOwnership.absent);
      expect(migration.atTarget).to.equal(SlotOwnership.owned);
    }));

  it("R77: does not report a slot as lost when the source's new leader has not yet applied the ownership handover", () =>
    driven({ keys: 3, size: 10 }, async (migration) => {
      const { two, slot } = migration;
      await two.begin();
      await two.copyAll();
      const [ready] = [two.stateAt(two.source)];
      migration.unapplied.push(
        { kind: 'freeze', id: two.id, peer: targetShard, slots: toEmptyStepArgs([slot]) },
        {
          kind: 'handover',
          id: two.id,
          peer: targetShard,
          slots: [{ ...reportOf(slot, ready), logTimeMs: 1000 }],
        },
      );
      // The old leader got far enough for the target to serve the slot.
      const terms = { ...reportOf(slot, ready), logTimeMs: 1000 };
      await two.tell(two.target, 'seal', [terms]);
      await two.tell(two.target, 'activate', [{ ...terms, epoch: 2 }]);
      expect(migration.atTarget).to.equal(SlotOwnership.owned);
      migration.begin();
      await migration.until(() => migration.ended);
      expect(kindsOf(migration)).to.deep.equal(['moveSlots']);
      expect(migration.atSource).to.equal(SlotOwnership.absent);
    }));

  it('R79: completes after the metadata group was unavailable for a minute', () =>
    driven({ keys: 3, size: 10 }, async (migration) => {
      migration.metadataIsAway = true;
      migration.begin();
      await migration.pass(60_000);
      migration.metadataIsAway = false;
      await migration.until(() => migration.ended);
      expect(kindsOf(migration)).to.deep.equal(['moveSlots']);
    }));

  it("fails when the target is unreachable for too long, keeps serving the slot, and deletes the target's copy", () =>
    driven({ keys: 80, size: 10_000 }, async (migration) => {
      migration.change({ bytesPerSecond: 100_000 });
      migration.begin();
      await migration.pass(1000);
      migration.isTargetAway = () => true;
      await migration.until(() => migration.told.length > 0);
      expect(kindsOf(migration)).to.deep.equal(['failMigration']);
      expect(migration.told[0])
        .to.have.property('reason')
        .that.matches(/the target is away/);
      await migration.pass(5000);
      expect(migration.atSource).to.equal(SlotOwnership.owned);
      expect(migration.atTarget).to.equal(SlotOwnership.importing);
      migration.isTargetAway = () => false;
      await migration.until(() => migration.ended);
      expect(kindsOf(migration)).to.deep.equal(['failMigration', 'endMigration']);
      expect(migration.atTarget).to.equal(SlotOwnership.absent);
    }));

  it('completes the handover under writes even if the rate limit forces seconds of waiting after each chunk', () =>
    driven({ keys: 40, size: 10_000 }, async (migration) => {
      migration.change({ bytesPerSecond: 20_000 });
      migration.afterTarget = async () => {
        if (migration.atSource === SlotOwnership.exporting) await migration.write(3, 9000);
      };
      migration.begin();
      await migration.until(() => migration.ended, 120_000);
      expect(kindsOf(migration)).to.deep.equal(['moveSlots']);
    }));

  it('D32: completes after the ownership handover even if the target was unreachable for longer than writes may be blocked', () =>
    driven({ keys: 3, size: 10 }, async (migration) => {
      migration.change({ freezeMsMax: 500 });
      migration.targetMs = 50;
      migration.isTargetAway = () => migration.atSource === SlotOwnership.handedOver;
      migration.begin();
      await migration.until(migration.isTargetAway);
      await migration.pass(5000);
      expect(migration.atTarget).to.equal(SlotOwnership.ready);
      migration.isTargetAway = () => false;
      expect(await migration.until(() => migration.ended)).to.be.below(1000);
      expect(kindsOf(migration)).to.deep.equal(['moveSlots']);
      expect(migration.atTarget).to.equal(SlotOwnership.owned);
    }));

  it('R70: fails if too many writes accumulate while it is paused, and the source keeps serving', () =>
    driven({ keys: 80, size: 10_000 }, async (migration) => {
      migration.change({ bytesPerSecond: 100_000 });
      migration.begin();
      await migration.pass(1000);
      migration.change({ goal: 'pause' });
      await migration.write(100, 20);
      await migration.pass(60_000);
      expect(kindsOf(migration)).to.deep.equal([]);
      expect(migration.atSource).to.equal(SlotOwnership.exporting);
      migration.change({ canFail: false });
      await migration.write(1, 20);
      await migration.pass(1000);
      expect(kindsOf(migration), 'ending already').to.deep.equal([]);
      migration.change({ canFail: true });
      await migration.until(() => migration.ended);
      expect(kindsOf(migration)).to.deep.equal(['failMigration', 'endMigration']);
      expect(migration.told[0])
        .to.have.property('reason')
        .that.matches(/^while paused, 101 changes were made/);
      expect([migration.atSource, migration.atTarget]).to.deep.equal([
        SlotOwnership.owned,
        SlotOwnership.absent,
      ]);
      expect((await migration.two.source.get('{a}99'))?.value.byteLength).to.equal(20);
    }));

  it('R70: copies the writes made during a pause', () =>
    driven({ keys: 80, size: 10_000 }, async (migration) => {
      migration.change({ bytesPerSecond: 100_000 });
      migration.begin();
      await migration.pass(1000);
      migration.change({ goal: 'pause' });
      await migration.write(100, 20);
      await migration.pass(60_000);
      migration.change({ goal: 'go', bytesPerSecond: 1_000_000_000 });
      await migration.until(() => migration.ended);
      expect(kindsOf(migration)).to.deep.equal(['moveSlots']);
      expect((await migration.two.target.get('{a}99'))?.value.byteLength).to.equal(20);
    }));

  it('fails, instead of blocking writes again and again, if the target is too slow for the final catch-up', () =>
    driven({ keys: 2, size: 10 }, async (migration) => {
      migration.change({ freezeMsMax: 100, giveUpMs: 5000 });
      let freezes = 0;
      migration.afterTarget = () => {
        // Each reply takes longer than the maximum freeze duration.
        migration.clock.stall(150);
        if (migration.atSource === SlotOwnership.frozen) freezes++;
        return Promise.resolve();
      };
      migration.begin();
      await migration.until(() => migration.ended);
      expect(kindsOf(migration)).to.deep.equal(['failMigration', 'endMigration']);
      expect(migration.atSource).to.equal(SlotOwnership.owned);
      expect(freezes).to.be.below(30);
    }));
});
