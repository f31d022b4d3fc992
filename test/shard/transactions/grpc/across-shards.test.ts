/** Tests gRPC transactions and leases over real shards, with two-phase commit. */
import { expect } from 'chai';
import { MiB } from '../../../../src/runtime/bytes.js';
import { KvError } from '../../../../src/runtime/errors.js';
import { encodeTimeCommand } from '../../../../src/shard/apply/codecs/command-codec.js';
import type { LeaseId, Write, WriteResult } from '../../../../src/shard/apply/command.js';
import { listWriteKeys } from '../../../../src/shard/apply/commands/write-slot.js';
import { Call } from '../../../../src/shard/base/call.js';
import { expiriesInRoundsMax } from '../../../../src/shard/expiry/leases/lease-timers.js';
import type { AppliedWrites } from '../../../../src/shard/shard.js';
import type { RoundRunner } from '../../../../src/shard/transactions/job.js';
import {
  readLeaseInRound,
  writeInRound,
} from '../../../../src/shard/transactions/grpc/txn-executor.js';
import { slotOf } from '../../../../src/slots/slot.js';
import {
  bytes,
  get,
  increment,
  put,
  session,
  text,
  transaction,
  write,
} from '../../support/command-texts.js';
import { attach, grant, numberKeys, renew, revoke, toLeaseId } from '../../support/leases.js';
import { keyOn, World } from '../world.js';
import { itWithAllCases } from '../../../support/cases.js';

const [a, b, c] = [keyOn(1), keyOn(2), keyOn(3)];
const createCall = (): Call => new Call();

let world: World;

function start(each: Write): Promise<AppliedWrites> {
  const [first = bytes('')] = listWriteKeys(each.operation);
  const { shard } = world.leader(world.link.locate(first)?.shard ?? 0);
  return writeInRound(shard.transactions, each, createCall());
}

async function inRound(each: Write): Promise<WriteResult | undefined> {
  return (await world.resolve(start(each))).results[0];
}

async function onSlot(shard: number, each: Write): Promise<WriteResult | undefined> {
  const call = world.write(shard, each);
  await world.until('the write', () => call.answers.length > 0);
  return call.result.results[0];
}

/** Grants a lease on shard 1, and attaches the keys. */
async function grantWithKeys(
  name: string,
  keys: readonly string[],
  ttlMs = 1000,
): Promise<LeaseId> {
  const key = keyOn(1, name);
  const lease = toLeaseId(key, await onSlot(1, grant(key, ttlMs)));
  const puts = keys.map((each) => put(each, 'v', { lease }));
  expect(await inRound(write(transaction([], puts)))).to.include({ succeeded: true });
  return lease;
}

const countKeys = (): number =>
  [1, 2, 3].reduce((sum, shard) => sum + world.leader(shard).machine.keys, 0);

function useWorld(): void {
  beforeEach(async () => {
    world = await World.start();
  });
  afterEach(() => world.close());
}

describe('gRPC transactions across shards', () => {
  useWorld();

  it('T7: count once if they are retried at a new leader, while a participant is still locked', async () => {
    const once = session(1, 1, { notAfterMs: 0 });
    const transfer = write(transaction([], [increment(a, -1), increment(b, 1)]), once);
    const finishes = world.link.hold('finish', 2);
    const first = await inRound(transfer);
    await world.elect(1, 2);
    const retry = start(transfer);
    finishes.release();
    expect((await world.resolve(retry)).results).to.deep.equal([first]);
    expect(await world.finalValues([a, b])).to.deep.equal(['-1', '1']);
  });

  it("count a TTL from the time of the key's own shard", async () => {
    const aheadMs = world.leader(2).shard.nowMs + 3_600_000;
    world.leader(2).group.propose(encodeTimeCommand(aheadMs), () => undefined);
    await world.until('the time', () => world.leader(2).machine.logTimeMs >= aheadMs);
    const puts = [a, b].map((key) => put(key, 'v', { ttlMs: 60_000 }));
    const result = await inRound(write(transaction([], [...puts, get(a), get(b)])));
    for (const shard of [1, 2])
      expect(result)
        .to.have.nested.property(`results[${shard + 1}].kv.expiresAtMs`)
        .closeTo(world.leader(shard).shard.nowMs + 60_000, 1000);
  });

  it('D175: return a position for every slot, which its own shard has reached', async () => {
    await onSlot(3, write(put(c, 'v')));
    const { getPositions } = await world.resolve(
      start(write(transaction([], [put(a, 'v'), put(b, 'v'), get(c)]))),
    );
    expect(getPositions(bytes(a))).to.deep.equal(
      [a, b, c].map((key) => ({ slot: slotOf(bytes(key)), epoch: 1, revision: 1, logTimeMs: 0 })),
    );
  });

  it('T8: log nothing if they only read, even with a session', async () => {
    await inRound(write(transaction([], [put(a, '1'), put(b, '2')])));
    await world.finalValues([]);
    const calls = world.link.history.length;
    const result = await inRound(write(transaction([], [get(a), get(b)]), session(1, 1)));
    expect(result).to.have.nested.property('results[1].kv.revision', 1);
    expect(world.link.history.slice(calls).join()).not.to.contain('prepare');
    expect(world.leader(1).machine.slotState(slotOf(bytes(a))).change).to.equal(1);
  });

  it('use up the reply budget only in their last attempt', async () => {
    await onSlot(2, write(put(b, 'x'.repeat(6000))));
    const prepares = world.link.hold('prepare', 2);
    const call = Object.assign(createCall(), { replyBudget: { bytesMax: 5000, bytes: 0 } });
    const txn = write(transaction([], [put(a, 'v'), get(b), get(b)]));
    const reply = writeInRound(world.leader(1).shard.transactions, txn, call);
    await world.until('the prepare', () => prepares.calls.length > 0);
    prepares.stop();
    prepares.first.drop();
    const [result] = (await world.resolve(reply)).results;
    expect(result).to.have.nested.property('results[1].kv.value').with.length(6000);
    expect(result).to.have.nested.property('results[2].kind', 'leftOut');
  });
});

describe('leases with keys on several shards', () => {
  useWorld();

  itWithAllCases(
    'L1: expire with all their keys, not early, and also after an election',
    async () => {
      const keys = numberKeys('key', 100);
      const lease = await grantWithKeys('lease', keys, 2000);
      await onSlot(2, write(put(b, 'v')));
      await inRound(attach(b, lease));
      await onSlot(2, write(put(b, 'detached')));
      await world.pass(1000);
      await world.elect(1, 2);
      await world.pass(900);
      expect(countKeys()).to.equal(102);
      await world.until('the expiry', () => countKeys() === 1);
      expect(await world.finalValues([b])).to.deep.equal(['detached']);
    },
  );

  it('D174: are refused by the single-slot path, which stores no session result', async () => {
    const lease = await grantWithKeys('lease', [b], 60_000);
    const once = { ...revoke(lease), session: session(1, 1, { notAfterMs: 0 }) };
    expect(await onSlot(1, once)).to.include({ refusal: 'tooManySlots' });
    expect(await inRound(once)).to.deep.equal({ kind: 'revoke' });
    expect(await onSlot(1, once)).to.deep.equal({ kind: 'revoke' });
    expect(await world.finalValues([b])).to.deep.equal([undefined]);
  });

  itWithAllCases(
    'wait for an unavailable shard, without holding up other leases or transactions',
    async () => {
      for (const name of numberKeys('stuck', 5))
        await grantWithKeys(name, [keyOn(2, name), keyOn(3, name)], 2000);
      await grantWithKeys('free', [b], 3000);
      await world.finalValues([]);
      const calls = world.link.hold('any', 3);
      await world.until('the other lease expires', () => countKeys() === 15);
      for (let n = 0; n < 10; n++) {
        const startMs = world.clock.monotonicMs();
        await inRound(write(transaction([], [increment(a, 1), increment(b, 1)])));
        expect(world.clock.monotonicMs() - startMs).to.be.at.most(400);
        await world.pass(200);
      }
      expect(countKeys()).to.equal(17);
      calls.release();
      await world.until('all leases expire', () => countKeys() === 2);
    },
  );

  itWithAllCases("neither fill the coordinator's queue nor the log while they wait", async () => {
    const names = numberKeys(`{${a}}`, expiriesInRoundsMax + 10);
    const granted = world.write(1, ...names.map((name) => grant(name, 1000)));
    await world.until('the grants', () => granted.answers.length > 0);
    const attached = names.map((name, n) =>
      start(attach(`{${b}}${n}`, toLeaseId(name, granted.result.results[n]))),
    );
    await world.resolve(Promise.all(attached));
    await world.finalValues([]);
    const calls = world.link.hold('any', 2);
    const { machine, shard } = world.leader(1);
    const transactions: RoundRunner = shard.transactions;
    const submit = transactions.submit.bind(transactions);
    let submitted = 0;
    transactions.submit = (job, executor) => {
      submitted++;
      submit(job, executor);
    };
    await world.until('the expiries begin', () => submitted > 0);
    await world.pass(500);
    expect(submitted).to.equal(expiriesInRoundsMax);
    const { logTimeMs } = machine;
    await world.pass(1500);
    expect(machine.logTimeMs).to.equal(logTimeMs);
    calls.release();
    await world.until('all leases expire', () => countKeys() === 0);
  });

  it('L1: stay if a renewal is applied while their expiry waits', async () => {
    const lease = await grantWithKeys('lease', [b]);
    await world.finalValues([]);
    const reserves = world.link.hold('reserve', 2);
    await world.until('the expiry begins', () => reserves.calls.length > 0);
    expect(await onSlot(1, renew(lease))).to.include({ kind: 'renew' });
    reserves.release();
    await world.pass(600);
    expect(countKeys()).to.equal(2);
    await world.until('the next expiry', () => countKeys() === 0);
  });

  it('leave no key behind that is attached while they end', async () => {
    const lease = await grantWithKeys('lease', [b], 60_000);
    const racing = [
      start(attach(c, lease)),
      start(revoke(lease)),
      start(attach(keyOn(2, 'late'), lease)),
    ];
    await world.resolve(Promise.all(racing));
    await world.finalValues([]);
    expect(countKeys()).to.equal(0);
  });

  itWithAllCases(
    'drop detached keys of other slots when they are full, and then reject a further key',
    async () => {
      const lease = await grantWithKeys('lease', [b, ...numberKeys(`{${c}}`, 999)], 60_000);
      const local = `{${text(lease.key)}}key`;
      expect(await onSlot(1, attach(local, lease))).to.include({ refusal: 'tooManySlots' });
      expect(await inRound(attach(local, lease))).to.include({ refusal: 'leaseFull' });
      await onSlot(2, write(put(b, 'detached')));
      expect(await inRound(attach(local, lease))).to.include({ applied: true });
      const shown = await world.resolve(
        readLeaseInRound(world.leader(1).shard.transactions, lease, createCall()),
      );
      expect(shown?.keys.map(text)).to.have.length(1000).and.include(local).and.not.include(b);
    },
  );

  itWithAllCases('end although their values exceed what a transaction may read', async () => {
    const lease = await grantWithKeys('lease', [b], 60_000);
    const value = Buffer.alloc(0.75 * MiB);
    for (const key of numberKeys(`{${b}}`, 55))
      await inRound(write(put(key, '', { value, lease })));
    const reads = numberKeys(`{${b}}`, 55).map(get);
    const error: unknown = await inRound(write(transaction([], [get(a), ...reads]))).catch(
      (cause: unknown) => cause,
    );
    expect(error).to.be.instanceOf(KvError).and.include({ code: 'KV_TOO_LARGE' });
    expect(await inRound(revoke(lease))).to.deep.equal({ kind: 'revoke' });
    await world.until('the keys are gone', () => countKeys() === 0);
  });
});
