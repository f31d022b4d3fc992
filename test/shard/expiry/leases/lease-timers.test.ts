/** Tests how a leader times leases, with a manual clock. */
import { expect } from 'chai';
import { keyspaceCounts } from '../../../../src/observe/keyspace-counts.js';
import { encodeMigrationStep } from '../../../../src/shard/apply/codecs/command-codec.js';
import type { LeaseId } from '../../../../src/shard/apply/command.js';
import { toEmptyStepArgs } from '../../../../src/shard/migration/migration-step.js';
import { slotOf, toSlotOrPin } from '../../../../src/slots/slot.js';
import { slotsToSpans } from '../../../../src/slots/slot-spans.js';
import { itWithAllCases } from '../../../support/cases.js';
import { bytes } from '../../support/command-texts.js';
import {
  attach,
  grant,
  grantWithKeys,
  numberKeys,
  renew,
  toLeaseId,
} from '../../support/leases.js';
import { pinAt, unpinAt } from '../../support/pinning.js';
import { Replica } from '../../support/replica.js';
import { ServedShard } from '../../support/served-shard.js';
import { TwoShards } from '../../support/two-shards.js';

const slot = slotOf(bytes('a'));
const ttlMs = 5000;
const keys = numberKeys('{a}', 100);

async function leadWithLease(): Promise<{ served: ServedShard; lease: LeaseId }> {
  const served = ServedShard.leading();
  return { served, lease: await grantWithKeys(served.replica, '{a}lease', keys) };
}

/** Expects the lease and all its keys to exist for exactly `ms` from now. */
async function expectEndAfter(served: ServedShard, ms: number): Promise<void> {
  const { machine } = served.replica;
  await served.settle();
  const count = machine.keys;
  expect(count).to.be.above(0);
  await served.pass(ms - 1);
  expect(machine.keys, 'keys before the deadline').to.equal(count);
  await served.pass(1);
  expect(machine.keys, 'keys at the deadline').to.equal(0);
}

describe('the timers of leases', () => {
  it('L1: ends a lease after its TTL, whatever the wall clock and log time do', async () => {
    const { served } = await leadWithLease();
    served.clock.wallOffsetMs += 3_600_000;
    await served.replica.write([], served.clock.wallMs());
    await served.pass(2000);
    served.clock.wallOffsetMs -= 7_200_000;
    expect(served.shard.timeSample?.leases).to.equal(1);
    const { expiredLeases } = keyspaceCounts;
    await expectEndAfter(served, ttlMs - 2000);
    expect(served.shard.timeSample?.leases).to.equal(0);
    expect(keyspaceCounts.expiredLeases).to.equal(expiredLeases + 1);
  });

  it('L1: starts a full TTL at a renewal, but not when a key is attached', async () => {
    const { served, lease } = await leadWithLease();
    await served.pass(4000);
    await served.written(renew(lease));
    await served.pass(1000);
    await served.written(attach('{a}late', lease));
    await expectEndAfter(served, ttlMs - 1000);
  });

  it('L1: keeps a lease whose renewal was proposed, but not yet applied, at its deadline', async () => {
    const { served, lease } = await leadWithLease();
    served.group.atOnce = false;
    const renewal = served.write(renew(lease));
    await served.settle();
    await served.pass(ttlMs);
    await served.pass(20);
    expect(served.group.waiting).to.have.length(2);
    served.group.atOnce = true;
    await served.group.applyWaiting();
    expect(renewal.result.results).to.deep.equal([{ kind: 'renew', ttlMs }]);
    await expectEndAfter(served, ttlMs);
  });

  it('L1: starts a full TTL at each election, and after a restart', async () => {
    const { served } = await leadWithLease();
    await served.pass(4000);
    served.group.stepDown({ kind: 'unknown', reason: 'closed' });
    served.group.lead();
    await served.settle();
    await served.pass(4000);
    expect(served.replica.machine.keys).to.equal(101);
    const restarted = new ServedShard(await Replica.load(served.replica.engine));
    served.shard.close();
    await restarted.pass(60_000);
    restarted.group.lead();
    await expectEndAfter(restarted, ttlMs);
  });

  it('L1: starts a full TTL when the slot arrives', async () => {
    const shards = new TwoShards([slot]);
    const target = new ServedShard(shards.target);
    target.group.lead();
    await grantWithKeys(shards.source, '{a}lease', keys);
    await shards.begin();
    await shards.copyAll();
    await target.pass(60_000);
    await shards.migrate();
    await expectEndAfter(target, ttlMs);
  });

  it('keeps its deadline when an export begins, and starts anew after a freeze', async () => {
    const say = async (
      { replica }: ServedShard,
      kind: 'exportBegin' | 'freeze' | 'thaw',
    ): Promise<void> => {
      const step = { kind, id: 1, peer: 2, slots: toEmptyStepArgs([slot]) };
      await replica.apply([encodeMigrationStep(step, 1000)]);
    };
    const [{ served: exporting }, { served: frozen }] = [
      await leadWithLease(),
      await leadWithLease(),
    ];
    await exporting.pass(1000);
    await say(exporting, 'exportBegin');
    await expectEndAfter(exporting, ttlMs - 1000);
    await say(frozen, 'exportBegin');
    await say(frozen, 'freeze');
    await frozen.pass(4000);
    await say(frozen, 'thaw');
    await expectEndAfter(frozen, ttlMs);
  });

  it('follows a lease into a pin, and back', async () => {
    const pin = { slot: toSlotOrPin(16_384), key: bytes('{a}'), isPrefix: true };
    for (const isUnpinned of [false, true]) {
      const { served } = await leadWithLease();
      await served.pass(1000);
      await pinAt(served.replica, pin, 1);
      await served.settle();
      if (isUnpinned) await unpinAt(served.replica, pin);
      await expectEndAfter(served, ttlMs);
    }
  });

  it('proposes an expiry again that the log has rejected', async () => {
    const { served } = await leadWithLease();
    served.group.atOnce = false;
    await served.pass(ttlMs);
    served.group.waiting.shift()?.done({ kind: 'notApplied', reason: 'transferring' });
    served.group.atOnce = true;
    await expectEndAfter(served, 100);
  });

  itWithAllCases(
    'ends leases that are due together in several log entries, and lets a waiting one be renewed',
    async () => {
      const served = ServedShard.leading();
      const { replica, group } = served;
      for (const name of ['{a}1', '{a}2', '{a}3'])
        await grantWithKeys(replica, name, numberKeys(`${name}/`, 1000));
      const last = await grantWithKeys(replica, '{a}4');
      group.atOnce = false;
      await served.pass(ttlMs);
      await replica.one(renew(last));
      await group.applyWaiting();
      expect(replica.machine.keys, 'keys after the first entry').to.equal(1002);
      group.atOnce = true;
      await served.settle();
      await group.applyWaiting();
      await served.until('the third expiry', () => replica.machine.keys === 1);
      await expectEndAfter(served, ttlMs);
    },
  );

  it('drops the timers of flushed leases, but flushes no lease without its keys', async () => {
    const { served } = await leadWithLease();
    toLeaseId('{b}lease', (await served.written(grant('{b}lease'))).results[0]);
    const withoutKeys = slotOf(bytes('{b}lease'));
    const emptied = await served.shard.flush(
      slotsToSpans([slot, withoutKeys].sort((a, b) => a - b)),
    );
    expect(emptied).to.deep.equal(slotsToSpans([withoutKeys]));
    expect(served.shard.timeSample?.leases).to.equal(1);
    await expectEndAfter(served, ttlMs);
  });
});
