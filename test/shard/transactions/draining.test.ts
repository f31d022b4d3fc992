import { expect } from 'chai';
import { encodeTimeCommand } from '../../../src/shard/apply/codecs/command-codec.js';
import type { BackupSnapshot } from '../../../src/shard/export/backup-snapshot.js';
import { buildStepArgs, type MigrationStep } from '../../../src/shard/migration/migration-step.js';
import { SlotOwnership } from '../../../src/shard/migration/slot-state.js';
import { slotCount, slotOf, type Slot } from '../../../src/slots/slot.js';
import { errorOf } from '../../client/support/fake-cluster.js';
import { itWithAllCases } from '../../support/cases.js';
import { bytes, put, write } from '../support/command-texts.js';
import { TextJob } from './text-jobs.js';
import { keyOn, World } from './world.js';

const [a, b, c] = [keyOn(1), keyOn(2), keyOn(3)];

describe('work that takes slots from transactions', () => {
  let world: World;
  beforeEach(async () => {
    world = await World.start();
  });
  afterEach(() => world.close());

  /** Keeps jobs on `keys` queued at two coordinators, until the returned function is called. */
  function keepBusy(keys: readonly string[]): () => void {
    let isBusy = true;
    const submit = (ordered: readonly string[]): void => {
      const job = TextJob.appendAll(ordered, 'x');
      job.end = (outcome) => {
        if (isBusy && outcome !== undefined && 'result' in outcome) submit(ordered);
      };
      world.submit(job);
    };
    // Calls take time, or else the rounds would follow each other without the clock advancing.
    world.link.transmit = (call) => {
      world.clock.after(1, () => {
        call.deliver();
      });
    };
    for (const ordered of [keys, keys, keys.toReversed()]) submit(ordered);
    return () => {
      isBusy = false;
    };
  }

  describe('a backup', () => {
    const open = (shard: number): Promise<BackupSnapshot> =>
      world.leader(shard).shard.openBackupSnapshot();

    /** Releases the snapshots, and returns the change numbers that they have for `a`, `b` and `c`. */
    async function finishCut(openings: readonly Promise<BackupSnapshot>[]): Promise<number[]> {
      const snapshots = await world.resolve(Promise.all(openings));
      const kept = await world.resolve(Promise.all(snapshots.map((each) => each.release())));
      expect(kept).to.deep.equal([true, true, true]);
      await Promise.all(snapshots.map((each) => each.close()));
      return [a, b, c].map((key, n) => snapshots[n]?.states.get(slotOf(bytes(key)))?.change ?? 0);
    }

    it('T9: waits for the locks of a committed transaction', async () => {
      const finishes = world.link.hold('finish', 2);
      await world.run(TextJob.setAll([a, b, c], '1'));
      const openings = [1, 2, 3].map(open);
      await world.pass(50);
      finishes.release();
      expect(await finishCut(openings)).to.deep.equal([1, 1, 1]);
    });

    it('T9: waits for a prepare that is proposed and not yet applied', async () => {
      const resume = world.leader(2).machine.pause();
      const job = world.submit(TextJob.setAll([a, b, c], '1'));
      await world.settle();
      const second = open(2);
      await world.settle();
      resume();
      await world.outcome(job);
      expect(await finishCut([open(1), second, open(3)])).to.deep.equal([1, 1, 1]);
    });

    it('T9: refuses a prepare, so that its round releases the locks for which another shard waits', async () => {
      const prepares = world.link.hold('prepare', 2);
      const job = world.submit(TextJob.setAll([a, b, c], '1'));
      await world.settle();
      const openings = [2, 3].map(open);
      await world.pass(50);
      prepares.release();
      await world.resolve(Promise.all(openings));
      expect(await finishCut([open(1), ...openings])).to.deep.equal([0, 0, 0]);
      expect((await world.outcome(job)).result).to.equal('OK');
    });

    itWithAllCases('T9: gets equal cuts of shards that are never idle', async () => {
      const stop = keepBusy([a, b, c]);
      let last = 0;
      for (let cut = 0; cut < 8; cut++) {
        await world.until(
          'a further commit',
          () => world.leader(1).shard.slotState(slotOf(bytes(a))).change > last,
        );
        const openings = [];
        for (const shard of [1, 2, 3]) {
          await world.pass((cut * shard * 10) % 40);
          openings.push(open(shard));
        }
        const changes = await finishCut(openings);
        [last = 0] = changes;
        expect(changes).to.deep.equal([last, last, last]);
      }
      stop();
    });

    it('T9: fails after a second on a lock that stays, names its coordinator, and lets all work resume', async () => {
      const traps = [world.link.hold('finish', 2), world.link.hold('status')];
      await world.run(TextJob.setAll([a, b], '1'));
      const opening = errorOf(open(2));
      await world.settle();
      const written = world.write(2, write(put(keyOn(2, 'other'), 'v')));
      await world.pass(20);
      expect(written.answers).to.have.length(1);
      expect((await world.resolve(opening)).message).to.include('shard 1 coordinates');
      expect(await world.run(TextJob.setAll([c, keyOn(2, 'other')], '2'))).to.equal('OK');
      for (const trap of traps) trap.release();
    });

    it('T9: is void if the log of a new leader still holds a prepare', async () => {
      world.link.hold('finish', 2);
      world.link.hold('status');
      const { group, machine, shard } = world.replica(2, 3);
      const resume = machine.pause();
      await world.run(TextJob.setAll([a, b], '1'));
      world.leader(2).group.transferLeadership(group.replica);
      await world.until('the new leader', () => group.isLeader);
      group.propose(encodeTimeCommand(0), () => undefined);
      const opening = errorOf(shard.openBackupSnapshot());
      await world.settle();
      resume();
      expect((await world.resolve(opening)).code).to.equal('KV_MOVING');
    });
  });

  describe('a migration or pin step', () => {
    const buildStep = (kind: 'exportBegin' | 'freeze', keys: readonly string[]): MigrationStep => {
      const slots = keys.map((key) => buildStepArgs(slotOf(bytes(key)), {}));
      return { kind, id: 1, peer: 3, slots };
    };
    const whenLocked = (): Promise<void> =>
      world.until('a lock', () => world.leader(2).machine.locks.size > 0);

    it('T2: freezes a slot that rounds compete for, at the first attempt', async () => {
      const { shard } = world.leader(2);
      await world.resolve(shard.proposeMigrationStep(buildStep('exportBegin', [b])));
      const stop = keepBusy([a, b, c]);
      await whenLocked();
      await world.resolve(shard.proposeMigrationStep(buildStep('freeze', [b])));
      stop();
      expect(shard.slotState(slotOf(bytes(b))).ownership).to.equal(SlotOwnership.frozen);
    });

    it('names only the keys of a frozen slot as busy, so that other jobs do not wait', async () => {
      const { shard } = world.leader(2);
      for (const kind of ['exportBegin', 'freeze'] as const)
        await world.resolve(shard.proposeMigrationStep(buildStep(kind, [b])));
      const keys = [keyOn(2, 'other'), b].map(bytes);
      const reply = await world.resolve(shard.transactions.reserve({ claim: undefined, keys }));
      expect(reply).to.deep.equal({ kind: 'busy', keyIndexes: [1], lockedBy: undefined });
    });

    it('sees the keys of rounds as load, for which it pauses', async () => {
      const { shard } = world.leader(2);
      const before = shard.operations;
      await world.outcome(world.submit(TextJob.setAll([a, b], '1')));
      expect(shard.operations - before).to.equal(1);
    });

    it('T2: pins a key of a slot that rounds compete for, and no step is ignored', async () => {
      const { shard } = world.leader(2);
      const [pin, key, hashSlot] = [slotCount as Slot, bytes(`{${b}}pinned`), slotOf(bytes(b))];
      const stop = keepBusy([a, b, c]);
      const none = bytes('');
      const carried = { after: none, next: none, end: true, records: [] };
      for (const step of [
        { kind: 'pin', pin, id: 1, isPrefix: false, key },
        { kind: 'carry', pin, hashSlot, isUnpinning: false, instance: 1, ...carried },
        { kind: 'pinned', pin, id: 1 },
      ] as const) {
        await whenLocked();
        await world.resolve(shard.proposePinStep(step));
      }
      stop();
      expect(shard.slotState(pin).ownership).to.equal(SlotOwnership.owned);
    });

    it('leaves the other slots of a freeze to rounds while one lock stays', async () => {
      world.link.hold('finish', 2);
      world.link.hold('status');
      await world.run(TextJob.setAll([a, b], '1'));
      const other = keyOn(2, 'other');
      const step = buildStep('freeze', [b, other]);
      const freezing = errorOf(world.leader(2).shard.proposeMigrationStep(step));
      const job = world.submit(TextJob.setAll([other, c], '2'));
      await world.settle();
      expect(job.result).to.equal('OK');
      expect((await world.resolve(freezing)).code).to.equal('KV_MOVING');
    });
  });
});
