import { expect } from 'chai';
import { sendSteps } from '../../../src/backup/restoring/import-steps.js';
import { noBytes } from '../../../src/runtime/bytes.js';
import { changeNumberGap } from '../../../src/slots/revision-floor.js';
import {
  buildStepArgs,
  type MigrationRecord,
  type MigrationStep,
  type SlotStepArgs,
} from '../../../src/shard/migration/migration-step.js';
import { SlotOwnership } from '../../../src/shard/migration/slot-state.js';
import { slotOf } from '../../../src/slots/slot.js';
import { createStringRecord, encodeRecords } from '../../backup/support/fake-cut.js';
import { StandbyShard } from '../../sim/standby/standby-cluster.js';
import { bytes } from '../support/command-texts.js';
import { contentOf, expectCounted } from '../support/slot-content.js';

const slot = slotOf(bytes('{t}'));

/** Builds a record from `key=value`, or a tombstone from a key alone. */
function parseRecord(text: string): MigrationRecord {
  const [key, value] = text.split('=');
  const record = createStringRecord(`{t}${key ?? ''}`, value ?? '');
  return value === undefined ? { ...record, stored: undefined } : record;
}

function reimport(id: number, change = 1): MigrationStep {
  return { kind: 'reimport', id, peer: 0, slots: [buildStepArgs(slot, { change })] };
}

function chunk(id: number, ...texts: readonly string[]): MigrationStep {
  const records = encodeRecords(texts.map(parseRecord));
  const part = { slot, after: noBytes, next: bytes('next'), end: true, length: records.length };
  return { kind: 'packedChunk', id, peer: 0, parts: [part], records };
}

function replay(id: number, offset: number, ...texts: readonly string[]): MigrationStep {
  const part = { slot, offset, change: 10 * id, records: texts.map(parseRecord) };
  return { kind: 'replay', id, peer: 0, parts: [part] };
}

function promote(id: number, args: Partial<SlotStepArgs>): MigrationStep {
  return { kind: 'promote', id, peer: 0, slots: [buildStepArgs(slot, { epoch: 1, ...args })] };
}

for (const mode of ['in one batch', 'with a restart after each'] as const)
  describe(`the steps of a standby, ${mode}`, () => {
    let shard: StandbyShard;
    beforeEach(() => {
      shard = new StandbyShard();
    });

    /** Applies the steps, and returns the keys and values of the slot. */
    async function apply(...steps: readonly MigrationStep[]): Promise<string> {
      if (mode === 'in one batch')
        await Promise.all(steps.map((step) => shard.proposeMigrationStep(step)));
      else
        for (const step of steps) {
          await shard.proposeMigrationStep(step);
          await shard.crash(0);
        }
      const content = await contentOf(shard.replica, slot);
      expectCounted(shard.replica, slot, content);
      return [...content.values].map(([key, { value }]) => `${key.slice(3)}=${value}`).join(' ');
    }

    it('replace a copy, and leave nothing of the old one', async () => {
      const first = [reimport(1), chunk(1, 'a=1', 'b=1'), replay(2, 0, 'c=2')];
      expect(await apply(...first, reimport(3), chunk(3, 'b=3'), reimport(3))).to.equal('b=3');
    });

    it('D723: ignore the steps of an earlier target', async () => {
      const steps = [reimport(1), chunk(1, 'a=1'), replay(2, 0, 'a=2'), replay(4, 0, 'a=4')];
      const late = [
        ...steps.slice(0, 3),
        replay(2, 1, 'b=2'),
        reimport(3),
        promote(2, { keys: 1 }),
      ];
      expect(await apply(...steps, ...late)).to.equal('a=4');
      expect(shard.slotState(slot).ownership).to.equal(SlotOwnership.importing);
    });

    it('D723: ignore all steps after the promotion', async () => {
      await apply(reimport(1), chunk(1, 'a=1'), promote(1, { keys: 1 }));
      const state = shard.slotState(slot);
      expect(await apply(replay(2, 0, 'a'), reimport(3), promote(3, { keys: 1 }))).to.equal('a=1');
      expect(shard.slotState(slot)).to.deep.equal(state);
    });

    it('D731: do not continue a copy that a later target has seen', async () => {
      expect(await apply(reimport(1), replay(2, 0), chunk(1, 'a=1'))).to.equal('');
    });

    it('D724: skip no record, and apply the new part of an overlap', async () => {
      const gap = replay(2, 2, 'c=2');
      expect(await apply(reimport(1), chunk(1, 'a=1'), replay(2, 0, 'a'), gap)).to.equal('');
      expect(await apply(replay(2, 0, 'a', 'b=2'), gap, replay(2, 0, 'a'))).to.equal('b=2 c=2');
      expect(shard.slotState(slot).migration?.replay).to.deep.equal({ id: 2, offset: 3 });
    });

    it('D724: apply no changes to an incomplete copy, nor to a copy of the same target', async () => {
      const steps = [reimport(1), replay(2, 0, 'a=2'), chunk(1, 'b=1'), replay(1, 0, 'b')];
      expect(await apply(...steps)).to.equal('b=1');
    });

    it('promote no copy that is incomplete or, with the step of level 7, has another key count', async () => {
      await apply(reimport(1), promote(1, { keys: 0 }), chunk(1, 'a=1'), promote(1, { keys: 2 }));
      expect(shard.slotState(slot).ownership).to.equal(SlotOwnership.importing);
    });

    for (const [name, totals] of [
      ['key count', { keys: 2 }],
      ['checksum', { keys: 1, checksum: 1 }],
    ] as const)
      it(`D751: promote a replica whose ${name} differs from the leader's, and report it`, async () => {
        await apply(reimport(1), chunk(1, 'a=1'));
        await sendSteps(
          { stepMigration: (request) => shard.execute(request) },
          1,
          [promote(1, totals)],
          [],
        );
        expect(shard.slotState(slot).ownership).to.equal(SlotOwnership.owned);
        expect(shard.replica.mismatchedSlots).to.deep.equal([slot]);
      });

    it('D726: continue exactly at the floor, also if their source was restored a moment ago', async () => {
      const floor = 1.8e15;
      await apply(reimport(1, floor - 5), chunk(1));
      const steps = [promote(1, { change: floor })];
      await sendSteps({ stepMigration: (request) => shard.execute(request) }, 1, steps, []);
      expect(shard.slotState(slot)).to.include({ ownership: SlotOwnership.owned, change: floor });
    });

    it('D726: raise the change number above that of every target, and the log time to that of the point', async () => {
      const steps = [reimport(1), chunk(1), replay(2, 0, 'a=2'), reimport(3, 5), chunk(3)];
      await apply(...steps, promote(4, { logTimeMs: 7000 }));
      expect(shard.slotState(slot)).to.include({
        ownership: SlotOwnership.owned,
        epoch: 1,
        change: 20 + changeNumberGap,
        lastEndedMigration: 4,
      });
      expect(shard.replica.machine.logTimeMs).to.equal(7000);
    });
  });
