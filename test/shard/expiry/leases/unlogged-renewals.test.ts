import { expect } from 'chai';
import type { LeaseId } from '../../../../src/shard/apply/command.js';
import { bytes } from '../../support/command-texts.js';
import { grantWithKeys, renew } from '../../support/leases.js';
import { lock, store } from '../../support/planted-locks.js';
import { ServedShard } from '../../support/served-shard.js';
import { DirectRound } from '../../transactions/direct-round.js';

const ttlMs = 5000;
const renewed = [{ kind: 'renew', ttlMs }];

describe('the renewal of a lease in a slot that a transaction holds', () => {
  let served: ServedShard;
  let lease: LeaseId;
  beforeEach(async () => {
    served = ServedShard.leading();
    lease = await grantWithKeys(served.replica, '{a}lease', ['{a}member']);
  });

  it('L2: passes a lock that outlasts the TTL, and gives exactly one more TTL', async () => {
    const finish = await lock(served.replica, store('{a}other', 'new'));
    for (const ms of [ttlMs - 1, ttlMs - 1, ttlMs + 1]) {
      await served.pass(ms);
      expect((await served.written(renew(lease))).results).to.deep.equal(renewed);
    }
    await finish('aborted');
    await served.pass(ttlMs - 1);
    expect(served.replica.machine.keys).to.equal(2);
    await served.pass(1);
    expect(served.replica.machine.keys).to.equal(0);
  });

  it('L2: passes a reservation, and leaves its round valid', async () => {
    const round = new DirectRound(served.shard, 7);
    await round.reserve('{a}other');
    expect((await served.written(renew(lease))).results).to.deep.equal(renewed);
    const vote = round.prepare('{a}other', 'new');
    await served.settle();
    expect(await vote).to.equal('valid');
  });

  it('L2: waits for a transaction that ends the lease', async () => {
    const finish = await lock(served.replica, { kind: 'remove', key: bytes('{a}lease') });
    const renewal = served.write(renew(lease));
    await served.settle();
    await finish();
    await served.settle();
    expect(renewal.result.results[0]).to.include({ refusal: 'leaseGone' });
  });

  it('L2: is not acknowledged once the expiry is proposed', async () => {
    served.group.atOnce = false;
    await served.pass(ttlMs);
    const round = new DirectRound(served.shard, 7);
    void round.reserve('{a}other');
    await served.settle();
    const renewal = served.write(renew(lease));
    await served.settle();
    served.group.atOnce = true;
    await served.group.applyWaiting();
    await round.finish('aborted');
    await served.pass(20);
    expect(renewal.result.results[0]).to.include({ refusal: 'leaseGone' });
  });

  it('L2: is not acknowledged by a deposed leader', async () => {
    await lock(served.replica, store('{a}other', 'new'));
    const readIndex = served.group.readIndex.bind(served.group);
    served.group.readIndex = (...args) => {
      served.group.stepDown({ kind: 'unknown', reason: 'steppedDown' });
      readIndex(...args);
    };
    const renewal = served.write(renew(lease));
    await served.settle();
    expect(renewal.error.code).to.equal('KV_UNAVAILABLE');
  });

  it('does not extend a later lease at the same key', async () => {
    const finish = await lock(served.replica, store('{a}other', 'new'));
    await served.pass(ttlMs - 1);
    const renewal = served.write(renew({ ...lease, revision: lease.revision + 100 }));
    await served.settle();
    await finish('aborted');
    await served.pass(20);
    expect(renewal.result.results[0]).to.include({ refusal: 'leaseGone' });
    expect(served.replica.machine.keys).to.equal(0);
  });
});
