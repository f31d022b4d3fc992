/** Tests how leases keep their remaining time when their leader or shard changes, with a manual clock. */
import { expect } from 'chai';
import { decodeCommand } from '../../../../src/shard/apply/codecs/command-codec.js';
import type { LeaseId } from '../../../../src/shard/apply/command.js';
import { sweepIntervalMs } from '../../../../src/shard/expiry/leases/lease-checkpointer.js';
import { toEmptyStepArgs } from '../../../../src/shard/migration/migration-step.js';
import { SlotOwnership } from '../../../../src/shard/migration/slot-state.js';
import { slotOf, toSlotOrPin, type Slot } from '../../../../src/slots/slot.js';
import { bytes } from '../../support/command-texts.js';
import { attach, grant, numberKeys, renew, revoke, toLeaseId } from '../../support/leases.js';
import { pinAt, unpinAt } from '../../support/pinning.js';
import { lock, store } from '../../support/planted-locks.js';
import { Replica } from '../../support/replica.js';
import { ServedShard } from '../../support/served-shard.js';
import { emptyStepArgs } from '../../support/step-args.js';
import { reportOf, sourceShard, targetShard, TwoShards } from '../../support/two-shards.js';

const ttlMs = 60_000;
const slot = slotOf(bytes('a'));
const unknown = { kind: 'unknown', reason: 'steppedDown' } as const;

/** Applies the entry with which a leader begins its term. */
async function applyFirstEntry(served: ServedShard): Promise<void> {
  served.replica.term = served.group.term;
  await served.replica.write([]);
  await served.settle();
}

async function elect(served: ServedShard): Promise<ServedShard> {
  served.group.stepDown(unknown);
  served.group.lead();
  await applyFirstEntry(served);
  return served;
}

const countStored = ({ replica }: ServedShard): number =>
  [...replica.machine.leaseCheckpoints.listAll()].length;

const listEntries = ({ group }: ServedShard): Uint8Array[] =>
  group.proposed.filter((data) => decodeCommand(data).kind === 'checkpoints');

describe('the checkpoints of leases', () => {
  let shards: TwoShards;
  let served: ServedShard;
  let lease: LeaseId;
  const findRemainingMs = (at = served): number | undefined =>
    at.shard.leases.findRemainingMs(lease);
  const lockSlot = (): ReturnType<typeof lock> => lock(served.replica, store('{a}other', 'new'));

  /** Freezes a slot of the source and hands it over, as if the target had reported a complete copy. */
  async function handOverAlone(moved: Slot): Promise<void> {
    const { source } = shards;
    await shards.say(source, 'exportBegin', [moved]);
    await shards.say(source, 'freeze', [moved]);
    await shards.tell(source, 'handover', [reportOf(moved, shards.stateAt(source, moved))]);
    expect(shards.stateAt(source, moved).ownership).to.equal(SlotOwnership.handedOver);
  }

  beforeEach(async () => {
    shards = new TwoShards([slot]);
    served = await elect(new ServedShard(shards.source));
    lease = toLeaseId('{a}lease', await served.replica.one(grant('{a}lease', ttlMs)));
  });

  it('D570: ends a lease on time after a restart, and then drops its checkpoint', async () => {
    const before = served.shard.slotState(slot);
    await served.pass(40_000);
    expect(served.shard.slotState(slot)).to.deep.equal(before);
    await served.written(attach('{a}member', lease));
    served.shard.close();
    served = await elect(new ServedShard(await Replica.load(served.replica.engine)));
    await served.pass(19_999);
    expect(served.replica.machine.keys).to.equal(2);
    await served.pass(1);
    expect(served.replica.machine.keys).to.equal(0);
    await served.pass(sweepIntervalMs);
    expect(countStored(served)).to.equal(0);
    expect(countStored(new ServedShard(await Replica.load(served.replica.engine)))).to.equal(0);
  });

  it('D570: counts down although no leader lasts for a renewal interval', async () => {
    for (let remainingMs = ttlMs; remainingMs > 0; remainingMs -= 10_000) {
      expect(findRemainingMs(await elect(served))).to.equal(remainingMs);
      await served.pass(10_000);
    }
    expect(served.replica.machine.keys).to.equal(0);
  });

  it('D570: gives a holder 5 s to reconnect, which do not add up', async () => {
    await served.pass(ttlMs - 1000);
    for (let n = 0; n < 3; n++) {
      expect(findRemainingMs(await elect(served))).to.equal(5000);
      await served.pass(4000);
      served.replica.machine.beforeTransfer();
      await served.settle();
    }
    await served.written(renew(lease));
    expect(findRemainingMs()).to.equal(ttlMs);
  });

  it('D570: loses at most five minutes of a long TTL', async () => {
    lease = toLeaseId('{a}day', await served.replica.one(grant('{a}day', 86_400_000)));
    await served.pass(300_000);
    expect(findRemainingMs(await elect(served))).to.equal(86_100_000);
  });

  it('loses no time in a planned transfer', async () => {
    await served.pass(2000);
    served.replica.machine.beforeTransfer();
    expect(listEntries(served)).to.have.length(1);
    await served.settle();
    expect(findRemainingMs(await elect(served))).to.equal(ttlMs - 2000);
  });

  it('logs nothing for a holder that renews in time, even in a locked slot', async () => {
    for (let n = 0; n < 6; n++) {
      if (n === 3) await lockSlot();
      await served.pass(ttlMs / 3);
      await served.written(renew(lease));
    }
    expect(listEntries(served)).to.deep.equal([]);
  });

  it('waits while the log is backlogged, and repeats a rejected checkpoint', async () => {
    Object.assign(served.group, { isBacklogged: true, atOnce: false });
    await served.pass(40_000);
    expect(listEntries(served)).to.deep.equal([]);
    served.group.isBacklogged = false;
    await served.pass(1000);
    for (const { done } of served.group.waiting.splice(0))
      done({ kind: 'notApplied', reason: 'overloaded' });
    served.group.atOnce = true;
    await served.settle();
    await served.pass(1000);
    expect(findRemainingMs(await elect(served))).to.equal(18_000);
  });

  it('logs many leases in a few entries, one at a time', async () => {
    await served.replica.write(numberKeys('{a}', 1499).map((key) => grant(key, ttlMs)));
    served.group.atOnce = false;
    await served.pass(40_000);
    expect(listEntries(served)).to.have.length(1);
    served.group.atOnce = true;
    await served.group.applyWaiting();
    await served.until('all checkpoints', () => countStored(served) === 1500);
    expect(listEntries(served)).to.have.length(3);
  });

  it('D567: ignores a checkpoint after a logged renewal, and after a new grant', async () => {
    await served.pass(40_000);
    await served.replica.one(renew(lease));
    expect(findRemainingMs(await elect(served))).to.equal(ttlMs);
    await served.pass(40_000);
    await served.replica.one(revoke(lease));
    lease = toLeaseId('{a}lease', await served.replica.one(grant('{a}lease', ttlMs)));
    expect(findRemainingMs(await elect(served))).to.equal(ttlMs);
  });

  it('D567: ignores a checkpoint after a forced recovery', async () => {
    await served.pass(40_000);
    Object.assign(served.group, { generation: 7 });
    expect(findRemainingMs(await elect(served))).to.equal(ttlMs);
    expect(served.shard.leases.listForExport([slot], Infinity)).to.deep.equal([]);
  });

  it('D567: acknowledges a renewal in a locked slot only after clearing a checkpoint that was in flight', async () => {
    await lockSlot();
    served.group.atOnce = false;
    await served.pass(40_000);
    const renewal = served.write(renew(lease));
    for (const stored of [1, 0]) {
      await served.settle();
      expect(renewal.answers).to.deep.equal([]);
      await served.group.applyWaiting();
      expect(countStored(served)).to.equal(stored);
    }
    await served.settle();
    expect(renewal.result.results).to.deep.equal([{ kind: 'renew', ttlMs }]);
    expect(findRemainingMs(await elect(served))).to.equal(ttlMs);
  });

  for (const outcome of [unknown, { kind: 'notApplied', reason: 'overloaded' } as const])
    it(`D567: does not acknowledge a renewal whose clearing entry has the outcome ${outcome.kind}`, async () => {
      await served.pass(40_000);
      await lockSlot();
      served.group.atOnce = false;
      const renewal = served.write(renew(lease));
      await served.settle();
      for (const { done } of served.group.waiting.splice(0)) done(outcome);
      await served.settle();
      served.group.stepDown(unknown);
      expect(renewal.error.code).to.equal('KV_UNAVAILABLE');
    });

  it('D567: does not resume a timer that starts during a renewal', async () => {
    await served.pass(40_000);
    await lockSlot();
    served.group.stepDown(unknown);
    served.group.atOnce = false;
    served.group.lead();
    const renewal = served.write(renew(lease));
    await applyFirstEntry(served);
    await served.pass(1000);
    await served.group.applyWaiting();
    await served.settle();
    expect(renewal.result.results).to.deep.equal([{ kind: 'renew', ttlMs }]);
    expect(findRemainingMs()).to.equal(ttlMs - 1000);
  });

  it('L1: does not shorten a timer by its own checkpoint after a slow renewal', async () => {
    await served.pass(40_000);
    await lockSlot();
    served.group.stepDown(unknown);
    served.group.atOnce = false;
    served.group.lead();
    const renewal = served.write(renew(lease));
    await applyFirstEntry(served);
    const clearing = served.group.waiting.splice(0);
    await served.pass(10_000);
    const later = served.group.waiting.splice(0, Infinity, ...clearing);
    await served.group.applyWaiting();
    await served.settle();
    expect(renewal.result.results).to.deep.equal([{ kind: 'renew', ttlMs }]);
    // A checkpoint is visible before its proposal is answered.
    await served.replica.apply(later.map(({ data }) => data));
    expect(findRemainingMs()).to.equal(ttlMs - 10_000);
  });

  it('D568: uses no checkpoint before the entries of earlier leaders are applied', async () => {
    await served.pass(40_000);
    served.group.stepDown(unknown);
    served.group.lead();
    await served.settle();
    expect(findRemainingMs()).to.equal(ttlMs);
    await applyFirstEntry(served);
    expect(findRemainingMs()).to.equal(20_000);
  });

  it('follows a lease into a pin, and back', async () => {
    const pin = { slot: toSlotOrPin(16_384), key: bytes('{a}'), isPrefix: true };
    await served.pass(40_000);
    await pinAt(served.replica, pin, 1);
    await served.settle();
    expect(findRemainingMs()).to.equal(20_000);
    await served.pass(10_000);
    await unpinAt(served.replica, pin);
    await served.settle();
    expect(findRemainingMs()).to.equal(10_000);
  });

  it('D569: drops a checkpoint whose lease returns in a pin before the old copy is deleted', async () => {
    const pin = { slot: toSlotOrPin(16_384), key: bytes('{a}'), isPrefix: true };
    await served.pass(40_000);
    await shards.begin();
    await shards.copyAll();
    await shards.say(shards.source, 'freeze');
    await shards.seal();
    await shards.handover();
    await shards.activate();
    await pinAt(shards.target, pin, 2);
    expect(countStored(served)).to.equal(1);
    const { pins } = shards.stateAt(shards.target, pin.slot);
    shards.id = 3;
    await shards.tell(shards.source, 'importBegin', [{ ...emptyStepArgs, slot: pin.slot, pins }]);
    expect(countStored(served)).to.equal(0);
  });

  it('D569: drops a checkpoint whose lease returns in its hash slot before the old pin is deleted', async () => {
    const pin = { slot: toSlotOrPin(16_384), key: bytes('{a}'), isPrefix: true };
    await pinAt(shards.source, pin, 1);
    await shards.migrate();
    await served.pass(40_000);
    shards.id = 2;
    await handOverAlone(pin.slot);
    expect(countStored(served)).to.equal(1);
    shards.id = 3;
    await shards.say(shards.source, 'importBegin');
    expect(countStored(served)).to.equal(0);
  });

  for (const collected of ['another pin', 'its hash slot'])
    it(`D569: keeps the checkpoint of a pin that is moving when ${collected} is deleted`, async () => {
      const pin = { slot: toSlotOrPin(16_384), key: bytes('{a}l'), isPrefix: true };
      const sibling = { slot: toSlotOrPin(16_385), key: bytes('{a}m'), isPrefix: true };
      await pinAt(shards.source, pin, 1);
      await pinAt(shards.source, sibling, 2);
      await served.replica.one(grant(collected === 'another pin' ? '{a}mine' : '{a}free', ttlMs));
      await served.pass(40_000);
      const other = collected === 'another pin' ? sibling.slot : slot;
      shards.id = 3;
      for (const each of [pin.slot, other]) await handOverAlone(each);
      expect(countStored(served)).to.equal(2);
      await shards.say(shards.source, 'collect', [other]);
      expect(countStored(served)).to.equal(1);
      expect(served.shard.leases.listForExport([pin.slot], Infinity)).to.have.length(1);
      await shards.say(shards.source, 'collect', [pin.slot]);
      expect(countStored(served)).to.equal(0);
    });

  it('D569: moves with its slot, leaves nothing behind, and is not imported a second time', async () => {
    const target = await elect(new ServedShard(shards.target));
    Object.assign(target.group, { generation: 7 });
    await served.pass(2000);
    await shards.begin();
    await shards.copyAll();
    const slots = toEmptyStepArgs([slot]);
    await served.shard.proposeMigrationStep({ kind: 'freeze', id: 1, peer: targetShard, slots });
    await shards.seal();
    await shards.handover();
    await served.pass(1000);
    const checkpoints = served.shard.leases.listForExport([slot], Infinity);
    const step = { kind: 'checkpoints', id: 1, peer: sourceShard, checkpoints } as const;
    await target.shard.proposeMigrationStep({ ...step, id: 2 });
    expect(countStored(target)).to.equal(0);
    await target.shard.proposeMigrationStep(step);
    await target.pass(1000);
    await shards.activate();
    await target.settle();
    expect(findRemainingMs(target)).to.equal(ttlMs - 2000);
    await shards.say(shards.source, 'collect');
    expect(countStored(served)).to.equal(0);

    await lock(target.replica, store('{a}other', 'new'));
    await target.written(renew(lease));
    await target.shard.proposeMigrationStep(step);
    expect(findRemainingMs(await elect(target))).to.equal(ttlMs);
  });
});
