import { expect } from 'chai';
import type { LockRequest } from '../../proto/messages.js';
import { Caller } from '../../src/auth/access.js';
import { KiB, MiB } from '../../src/runtime/bytes.js';
import { freshLeaseMs, mirrorLagMsMax } from '../../src/locks/acquisition.js';
import { runningJoinsPerLockMax, stalledJoinMs } from '../../src/locks/join-scheduler.js';
import { holderCheckMs, idleMirrorMs, lockWaitersMax } from '../../src/locks/queue-mirrors.js';
import { unavailableError } from '../../src/runtime/errors.js';
import { toSlotOrPin } from '../../src/slots/slot.js';
import { rpc } from '../../src/wire/rpc.js';
import { rightsOf, TestControl, tokenOf } from '../auth/sample-permissions.js';
import { itWithAllCases } from '../support/cases.js';
import { LockNode, LockWorld, type SentCall } from './lock-world.js';

const name = 'jobs';
const prefix = Buffer.from('lock/{jobs}/');
/** Later contenders get lower ids, so that the order of the keys is not that of the queue. */
const createRequest = (n: number): LockRequest => ({
  name,
  id: (0xfffff - n).toString(16).padStart(32, '0'),
  value: Buffer.from(`value ${n}`),
});
const [first, second, third] = [createRequest(1), createRequest(2), createRequest(3)];
const toTicketKey = ({ id }: LockRequest): Buffer => Buffer.concat([prefix, Buffer.from(id)]);
const listStatuses = (...calls: readonly SentCall<object>[]): string =>
  calls.map(({ status }) => status).join();

describe('the lock service', () => {
  let world: LockWorld;
  let a: LockNode;
  let b: LockNode;

  beforeEach(() => {
    world = new LockWorld();
    [a, b] = [new LockNode(world), new LockNode(world)];
  });

  const advance = (ms: number): Promise<void> => {
    world.clock.jump(ms);
    return world.clock.settle();
  };
  /** Lets a node mirror the present queue, and holds back all later events. */
  const freezeMirror = async (node: LockNode): Promise<void> => {
    await node.call(rpc.getLeader, { name });
    node.delayed.add('events');
  };

  it('K1: passes a lock on in the order of arrival, and not when a mere waiter leaves', async () => {
    const holder = await a.call(rpc.lock, first);
    const [leaving, last] = [await a.call(rpc.lock, second), await b.call(rpc.lock, third)];
    expect((await b.call(rpc.getLeader, { name })).reply?.fence).to.equal(holder.reply?.fence);
    await b.call(rpc.unlock, second);
    expect(listStatuses(holder, leaving, last)).to.equal('OK,KV_LEASE_GONE,waiting');
    await b.call(rpc.unlock, first);
    expect(last.reply?.fence).to.be.above(holder.reply?.fence ?? Infinity);
  });

  it('K1: grants no lock from a mirror that lags', async () => {
    await freezeMirror(b);
    await a.call(rpc.lock, first);
    const waiter = await b.call(rpc.lock, second);
    expect(waiter.status).to.equal('waiting');
    await b.catchUp();
    await advance(freshLeaseMs);
    b.delayed.add('renew');
    await a.call(rpc.unlock, first);
    world.remove(toTicketKey(second));
    await b.catchUp();
    expect(waiter.status).to.equal('KV_LEASE_GONE');
  });

  it('K1: rebuilds the queue after a gap in its watch', async () => {
    await a.call(rpc.lock, first);
    const waiters = [];
    for (const n of [2, 3, 4]) waiters.push(await b.call(rpc.lock, createRequest(n)));
    b.delayed.add('events');
    for (const request of [first, second]) await a.call(rpc.unlock, request);
    await b.resetWatches();
    expect(listStatuses(...waiters)).to.equal('KV_LEASE_GONE,OK,waiting');
  });

  for (const count of [8, 1000])
    it(`hands a lock over with four requests among ${count} waiters`, async () => {
      const calls = Array.from({ length: count }, (_, n) => a.send(rpc.lock, createRequest(n)));
      await world.clock.settle();
      await advance(freshLeaseMs);
      world.requests.length = 0;
      await b.call(rpc.unlock, createRequest(0));
      expect(world.requests).to.deep.equal(['scan', 'revoke', 'renew', 'read']);
      expect(calls.filter(({ status }) => status === 'OK')).to.have.length(2);
    });

  it('acquires a free lock with three requests, and releases it with one', async () => {
    await freezeMirror(a);
    world.requests.length = 0;
    const holder = await a.call(rpc.lock, first);
    await a.catchUp();
    expect(holder.reply?.ttlMs).to.equal(10_000);
    expect(world.requests.splice(0)).to.deep.equal(['grant', 'put', 'read']);
    await a.call(rpc.unlock, first);
    expect(world.requests).to.deep.equal(['revoke']);
    expect(world.list(prefix)).to.deep.equal([]);
  });

  it('ends a call whose ticket is deleted before its mirror shows it', async () => {
    await freezeMirror(a);
    const call = await a.call(rpc.lock, first);
    world.remove(toTicketKey(first));
    await advance(mirrorLagMsMax);
    expect(call.status).to.equal('KV_LEASE_GONE');
  });

  it('D973: releases no other contender than the one that Unlock names', async () => {
    await a.call(rpc.lock, first);
    await a.call(rpc.unlock, second);
    expect(world.list(prefix)).to.have.length(1);
  });

  it('D973: releases a lock that its id has acquired again through another node', async () => {
    await a.call(rpc.lock, first);
    await b.call(rpc.unlock, first);
    expect((await b.call(rpc.lock, first)).status).to.equal('OK');
    await a.call(rpc.unlock, first);
    expect(world.list(prefix)).to.deep.equal([]);
  });

  it('lets a crowd join a queue in portions, and skips the calls that have ended meanwhile', async () => {
    a.delayed.add('put');
    const calls = Array.from({ length: 200 }, (_, n) => a.send(rpc.lock, createRequest(n)));
    await world.clock.settle();
    expect(world.requests).to.deep.equal(Array(runningJoinsPerLockMax).fill('grant'));
    for (const call of calls.slice(100, 150)) call.cancel();
    await a.catchUp();
    expect(world.list(prefix)).to.have.length(150);
  });

  for (const write of ['grant', 'put'] as const)
    it(`D382: leaves no ticket if Unlock overtakes the ${write} of its Lock`, async () => {
      const requests = Array.from({ length: 200 }, (_, n) => createRequest(n));
      a.delayed.add(write);
      const calls = requests.map((request) => a.send(rpc.lock, request));
      await world.clock.settle();
      for (const request of requests) a.send(rpc.unlock, request);
      await world.clock.settle();
      await a.catchUp();
      expect(world.list(prefix)).to.deep.equal([]);
      for (const { status } of calls) expect(status).to.equal('KV_LEASE_GONE');
    });

  it('D383: keeps room for other locks, for repeated calls and for calls that do not wait', async () => {
    const node = new LockNode(world, { memoryBytes: MiB });
    const fillQueue = async (lock: string): Promise<number> => {
      const calls = Array.from({ length: 70 }, (_, n) =>
        node.send(rpc.lock, { ...createRequest(n), name: lock }),
      );
      await world.clock.settle();
      return calls.filter(({ status }) => status === 'waiting').length;
    };
    for (const lock of [name, 'other'])
      await b.call(rpc.lock, { ...createRequest(99), name: lock });
    expect([await fillQueue(name), await fillQueue('other')]).to.deep.equal([24, 24]);
    const calls = [
      await node.call(rpc.lock, { ...first, name: 'free' }),
      await node.call(rpc.lock, second),
      await node.call(rpc.tryLock, { ...first, name: 'free' }),
      await node.call(rpc.getLeader, { name }),
    ];
    expect(listStatuses(...calls)).to.equal('KV_OVERLOADED,waiting,OK,OK');
  });

  it('D384: bounds the bytes of all joins, and lets other queues pass those that stall', async () => {
    const value = Buffer.alloc(MiB);
    a.delayed.add('put');
    for (const lock of [name, 'other'])
      for (const request of [first, second, third])
        await a.call(rpc.lock, { ...request, name: lock, value });
    a.delayed.clear();
    const bystander = await a.call(rpc.tryLock, { ...first, name: 'free' });
    expect(world.requests).to.deep.equal(['grant', 'grant', 'read']);
    await advance(stalledJoinMs);
    expect(bystander.status).to.equal('OK');
    expect(world.list(prefix)).to.deep.equal([]);
    await a.catchUp();
    expect(world.list(prefix)).to.have.length(3);
  });

  it('D385: renews nothing for a wrong fence', async () => {
    await a.call(rpc.lock, first);
    world.requests.length = 0;
    expect((await a.call(rpc.keepLock, { ...first, fence: 99 })).status).to.equal('KV_LEASE_GONE');
    expect(world.requests).not.to.include('renew');
  });

  it('asks its watch for a new listing instead of old history', async () => {
    await a.call(rpc.lock, first);
    expect([...a.watches.keys()].map((sink) => sink.prefersReset)).to.deep.equal([true]);
  });

  it('names the field of the request in an error', async () => {
    const longName = await a.call(rpc.lock, { ...first, name: 'x'.repeat(4080) });
    expect(longName.error?.message).to.contain("lock's name");
    const badRevision = await a.call(rpc.lock, { ...first, leaseRevision: 2 ** 60 });
    expect(badRevision.error?.message).to.contain('lease_revision');
  });

  it('renews a waiter until shortly before its deadline, and a repeated call at once', async () => {
    await a.call(rpc.lock, first);
    const waiter = await a.call(rpc.lock, { ...second, ttlMs: 30_000 });
    world.requests.length = 0;
    for (const ms of [10_000, 10_000, 9000]) await advance(ms);
    // The read checks, once, that the holder has a lease.
    expect(world.requests.splice(0)).to.deep.equal(['read', 'renew', 'renew']);
    expect(waiter.error).to.include({ code: 'KV_DEADLINE', outcome: 'unknown' });
    await b.call(rpc.lock, second);
    expect(world.requests).to.deep.equal(['read', 'renew']);
  });

  it('K2: keeps the place of a cancelled waiter, but stops renewing it', async () => {
    await a.call(rpc.lock, first);
    (await a.call(rpc.lock, second)).cancel();
    world.requests.length = 0;
    await advance(4000);
    expect(world.requests).not.to.include('renew');
    const [later, repeated] = [await a.call(rpc.lock, third), await b.call(rpc.lock, second)];
    await a.call(rpc.unlock, first);
    expect(listStatuses(repeated, later)).to.equal('OK,waiting');
  });

  it('K2: gives all calls with one id the same lock, with its first value and TTL', async () => {
    await freezeMirror(b);
    const { reply } = await a.call(rpc.lock, first);
    const changed = {
      name,
      id: '00000000-0000-0000-0000-0000000FFFFE',
      value: Buffer.from('other'),
      ttlMs: 1000,
    };
    const copies = [await b.call(rpc.lock, changed), await b.call(rpc.tryLock, changed)];
    await b.catchUp();
    for (const copy of copies)
      expect(copy.reply).to.include({ fence: reply?.fence, ttlMs: 10_000 });
    expect((await a.call(rpc.getLeader, { name })).reply?.value).to.deep.equal(first.value);
  });

  it('K2: lets no delayed attempt of a try withdraw the ticket with which another has succeeded', async () => {
    await freezeMirror(b);
    await a.call(rpc.lock, first);
    const slow = await b.call(rpc.tryLock, second);
    const caughtUp = b.catchUp();
    b.delayed.add('transaction');
    await caughtUp;
    await a.call(rpc.unlock, first);
    const retry = await a.call(rpc.tryLock, second);
    expect(listStatuses(slow, retry)).to.equal('waiting,OK');
    await b.catchUp();
    expect(world.read(toTicketKey(second))?.revision).to.equal(retry.reply?.fence);
  });

  it('lets one of 32 tries win, and at most one on each node write', async () => {
    const tries = Array.from({ length: 32 }, (_, n) =>
      (n % 2 ? a : b).send(rpc.tryLock, createRequest(n)),
    );
    await world.clock.settle();
    expect(tries.map(({ status }) => status).sort()).to.deep.equal([
      ...Array<string>(31).fill('KV_LOCK_HELD'),
      'OK',
    ]);
    expect(world.requests.filter((kind) => kind === 'put')).to.have.length(2);
    expect(world.list(prefix)).to.have.length(1);
  });

  describe('with a holder that names no lease', () => {
    const note = Buffer.concat([prefix, Buffer.from('note')]);
    const putKey = (key: Uint8Array): unknown =>
      world.apply({
        kind: 'put',
        key,
        value: key,
        ttlMs: 0,
        condition: { kind: 'none' },
        returnPrevious: false,
      });
    const listWarnings = (namesKeys = true): string =>
      a.service.mirrors.listWarnings({ namesKeys }).join();

    it('D571: names it in the error of TryLock', async () => {
      putKey(note);
      const { status, error } = await a.call(rpc.tryLock, first);
      expect(status).to.equal('KV_LOCK_HELD');
      expect(error?.message).to.include(`"${note.toString()}" holds a lock without a lease`);
    });

    it('D571: warns while a call waits for it, without its name if keys are secret', async () => {
      putKey(note);
      await a.call(rpc.lock, first);
      await advance(holderCheckMs);
      expect(listWarnings()).to.include(note.toString());
      expect(listWarnings(false)).to.match(/^a key in slot \d+ holds/);
      world.remove(note);
      expect(listWarnings()).to.equal('');
    });

    it('does not report a ticket whose lease exists, as one that an earlier release has stored', async () => {
      await a.call(rpc.lock, first);
      putKey(toTicketKey(first));
      expect((await a.call(rpc.tryLock, second)).error?.message).to.match(/^another client/);
      expect(listWarnings()).to.equal('');
    });
  });

  it('lets a try win although its mirror still shows the previous holder', async () => {
    await a.call(rpc.lock, first);
    await freezeMirror(b);
    await a.call(rpc.unlock, first);
    const attempt = await b.call(rpc.tryLock, second);
    await b.catchUp();
    expect(attempt.status).to.equal('OK');
  });

  it('keeps a lock only for its fence, and treats an id after Unlock as a new contender', async () => {
    const keep = { ...first, fence: (await a.call(rpc.lock, first)).reply?.fence ?? 0 };
    expect((await b.call(rpc.keepLock, keep)).reply?.ttlMs).to.equal(10_000);
    expect(listStatuses(await a.call(rpc.unlock, first), await b.call(rpc.unlock, first))).to.equal(
      'OK,OK',
    );
    expect((await b.call(rpc.keepLock, keep)).status).to.equal('KV_LEASE_GONE');
    expect(world.list(prefix)).to.deep.equal([]);
    expect((await a.call(rpc.lock, first)).reply?.fence).to.be.above(keep.fence);
    expect((await b.call(rpc.keepLock, keep)).status).to.equal('KV_LEASE_GONE');
  });

  it("uses the caller's lease without renewing it, and rejects a call with an earlier one", async () => {
    const key = Buffer.from(`lock/{jobs}.lease/${first.id}`);
    const grant = (): LockRequest => {
      world.apply({ kind: 'grant', key, ttlMs: 1000 });
      return { ...first, leaseRevision: world.read(key)?.revision ?? 0 };
    };
    const late = grant();
    await a.call(rpc.unlock, first);
    const calls = [
      await a.call(rpc.lock, late),
      await a.call(rpc.lock, grant()),
      await a.call(rpc.tryLock, late),
    ];
    expect(listStatuses(...calls)).to.equal('KV_LEASE_GONE,OK,KV_LEASE_GONE');
    expect(world.requests).not.to.include('renew');
  });

  it('D381: reports neither a former leader nor a vacancy from a mirror that lags', async () => {
    await a.call(rpc.lock, first);
    await freezeMirror(b);
    await a.call(rpc.lock, second);
    await a.call(rpc.unlock, first);
    const read = await b.call(rpc.getLeader, { name });
    await b.catchUp();
    expect(read.reply?.value).to.deep.equal(second.value);
  });

  it('wakes observers when a leader appears or leaves, with one read for all', async () => {
    const observers = [1, 2, 3].map(() => b.send(rpc.getLeader, { name, knownFence: 0 }));
    await freezeMirror(b);
    const knownFence = (await a.call(rpc.lock, first)).reply?.fence ?? 0;
    world.requests.length = 0;
    await b.catchUp();
    expect(observers.map(({ reply }) => reply?.fence)).to.deep.equal(Array(3).fill(knownFence));
    expect(world.requests).to.deep.equal(['read']);
    const next = await b.call(rpc.getLeader, { name, knownFence });
    expect(next.status).to.equal('waiting');
    await a.call(rpc.unlock, first);
    expect(next.reply?.fence).to.equal(0);
  });

  it('K3: refuses a queue that a pin divides, and serves one that a pin holds whole', async () => {
    const request = { ...first, namespace: 'app/' };
    const pin = {
      slot: toSlotOrPin(16_384),
      key: Buffer.from('app/lock/{jobs}/a'),
      isPrefix: true,
    };
    world.pins.push(pin);
    const calls = [await a.call(rpc.lock, request), await a.call(rpc.getLeader, request)];
    for (const { error } of calls) expect(error?.message).to.match(/divides the queue/);
    pin.key = Buffer.from('app/lock/{jobs}/');
    expect((await a.call(rpc.lock, request)).status).to.equal('OK');
  });

  it('repeats a write that gets no answer, and finally reports that the node cannot serve', async () => {
    for (const node of [a, b]) node.delayed.add('put');
    const calls = [await a.call(rpc.lock, first), await b.call(rpc.lock, second)];
    a.delayed.clear();
    for (const ms of [2000, 4000, 8000]) await advance(ms);
    expect(listStatuses(...calls)).to.equal('OK,KV_UNAVAILABLE');
  });

  it('ends its calls at once when their watch ends, even in the middle of a write', async () => {
    a.delayed.add('put');
    const calls = [
      await a.call(rpc.lock, first),
      await a.call(rpc.getLeader, { name, knownFence: 0 }),
    ];
    for (const sink of a.watches.keys()) sink.end(unavailableError('the node is shutting down'));
    await world.clock.settle();
    expect(listStatuses(...calls)).to.equal('KV_UNAVAILABLE,KV_UNAVAILABLE');
  });

  it('requires the permissions of the keys, also after a wait', async () => {
    const keys = ['lock/{jobs}'];
    const rights = rightsOf({
      owner: { read: keys, write: keys },
      reader: { read: keys },
      writer: { write: keys },
    });
    const control = new TestControl({ rights });
    const logIn = (user: string): void => {
      a.access = new Caller(control, () => undefined).access(tokenOf(user));
    };
    const sendAll = async (request: LockRequest): Promise<string> =>
      listStatuses(
        await a.call(rpc.lock, request),
        await a.call(rpc.tryLock, request),
        await a.call(rpc.keepLock, { ...request, fence: 2 }),
        await a.call(rpc.unlock, request),
        await a.call(rpc.getLeader, request),
      ).replaceAll('KV_FORBIDDEN', 'no');
    logIn('reader');
    expect(await sendAll(first)).to.equal('no,no,no,no,OK');
    logIn('writer');
    expect(await sendAll(first)).to.equal('no,no,no,no,no');
    logIn('owner');
    expect(await sendAll({ ...first, namespace: 'other/' })).to.equal('no,no,no,no,no');
    expect(await sendAll(first)).to.equal('OK,OK,OK,OK,OK');
    const knownFence = (await b.call(rpc.lock, second)).reply?.fence;
    const waiting = [
      await a.call(rpc.lock, third),
      await a.call(rpc.getLeader, { name, knownFence }),
    ];
    logIn('writer');
    await b.call(rpc.unlock, second);
    expect(listStatuses(...waiting)).to.equal('KV_FORBIDDEN,KV_FORBIDDEN');
  });

  it('rejects bad requests without a write', async () => {
    const malformed = [
      { name: '' },
      { name: 'a}' },
      { namespace: '{}' },
      { id: '' },
      { id: 'host-1' },
      { ttlMs: 999 },
    ];
    for (const fields of malformed)
      expect(
        (await a.call(rpc.lock, { ...first, ...fields })).status,
        JSON.stringify(fields),
      ).to.equal('KV_INVALID');
    for (const fields of [{ name: 'x'.repeat(4080) }, { value: Buffer.alloc(4 * MiB + 1) }])
      expect((await a.call(rpc.lock, { ...first, ...fields })).status).to.equal('KV_TOO_LARGE');
    expect((await a.call(rpc.keepLock, { ...first, fence: 0 })).status).to.equal('KV_INVALID');
    const withoutWatches = new LockNode(world, { canWatch: false });
    expect((await withoutWatches.call(rpc.lock, first)).status).to.equal('KV_UNIMPLEMENTED');
    expect(world.requests).to.deep.equal([]);
  });

  itWithAllCases(
    'D380: refuses waiters beyond its limit, and still serves the holder',
    async () => {
      const fence = (await a.call(rpc.lock, first)).reply?.fence ?? 0;
      for (let n = 0; n < lockWaitersMax; n++)
        a.send(rpc.getLeader, { name: `vacant ${n % 4}`, knownFence: 0 });
      expect((await a.call(rpc.lock, second)).error).to.include({
        code: 'KV_OVERLOADED',
        outcome: 'notApplied',
      });
      const calls = [
        await a.call(rpc.keepLock, { ...first, fence }),
        await a.call(rpc.unlock, first),
      ];
      expect(listStatuses(...calls)).to.equal('OK,OK');
    },
  );

  it('D380: bounds the memory of waiters and queues, and frees it afterwards', async () => {
    const small = new LockNode(world, { memoryBytes: 64 * KiB });
    await a.call(rpc.lock, first);
    const bystander = await small.call(rpc.getLeader, { name: 'vacant', knownFence: 0 });
    const large = await small.call(rpc.lock, { ...second, value: Buffer.alloc(16 * KiB) });
    expect(listStatuses(large, await small.call(rpc.lock, third))).to.equal(
      'waiting,KV_OVERLOADED',
    );
    expect(small.memory.bytes).to.be.above(0);
    for (let n = 3; n < 40; n++) await a.call(rpc.lock, createRequest(n));
    expect(listStatuses(large, bystander)).to.equal('KV_OVERLOADED,waiting');
    bystander.cancel();
    for (const ms of [0, idleMirrorMs]) await advance(ms);
    expect(small.service.mirrors.listQueues().map(({ length }) => length)).to.deep.equal([0, 0, 0]);
    expect([small.memory.bytes, small.watches.size]).to.deep.equal([0, 0]);
  });
});
