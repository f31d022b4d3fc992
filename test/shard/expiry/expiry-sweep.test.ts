import { expect } from 'chai';
import { decodeCommand } from '../../../src/shard/apply/codecs/command-codec.js';
import { sessionSweepPeriodMs } from '../../../src/shard/apply/state/next-expiry-times.js';
import { slotOf, toSlotOrPin } from '../../../src/slots/slot.js';
import { decodeSlotKey, EngineClosed, KeyKind, MemoryEngine } from '../../../storage/index.js';
import { itWithAllCases } from '../../support/cases.js';
import { bytes, put, remove, session, write } from '../support/command-texts.js';
import { birth, create, perform, storeExpanded } from '../support/expanded.js';
import { HookedEngine } from '../support/hooked-engine.js';
import { carryOf, pinAt, sayOfPin } from '../support/pinning.js';
import { Replica } from '../support/replica.js';
import { ServedShard } from '../support/served-shard.js';

function lengthsOfEntries({ group }: ServedShard): number[] {
  return group.proposed
    .map(decodeCommand)
    .flatMap((each) => (each.kind === 'expire' ? each.due.length : []));
}

/** Repeatedly fires the timers that are due, without advancing the clock. */
async function sweepAtOnce(served: ServedShard): Promise<void> {
  for (let round = 0; round < 30; round++) await served.pass(0);
}

async function withKeys(
  keys: readonly string[],
  engine = new MemoryEngine(),
): Promise<ServedShard> {
  const served = new ServedShard(Replica.fresh(engine));
  served.group.lead();
  await served.written(...keys.map((key) => write(put(key, 'v', { ttlMs: 100 }))));
  return served;
}

describe("the expiry sweep (the leader's background removal of expired keys)", () => {
  it('reports no failure if the node stops during its read', async () => {
    const engine = new HookedEngine();
    const served = await withKeys(['a'], engine);
    let hasStopped = false;
    engine.onPage = () => {
      served.shard.close();
      hasStopped = true;
      return Promise.reject(new EngineClosed());
    };
    await served.pass(1000);
    expect([hasStopped, served.fatal]).to.eql([true, []]);
  });

  it('limits the size of a log entry, even when many collections with long members are deleted', async () => {
    const replica = Replica.fresh();
    const keys = Array.from({ length: 10 }, (_, n) => `{s}${n}`);
    const elements = ['a', 'b', 'c', 'd', 'e'].map((name) => [name.repeat(40_000), ''] as const);
    for (const [n, key] of keys.entries())
      await create(replica, key, { type: 'set', of: birth(n + 1), elements });
    await replica.write(keys.map((key) => write(remove(key))));
    const served = new ServedShard(replica);
    served.group.lead();
    await sweepAtOnce(served);
    await served.pass(100);
    expect(Math.max(...served.group.proposed.map(({ length }) => length))).to.be.below(600_000);
    expect(await replica.dueOf(slotOf(bytes('{s}')))).to.deep.equal([]);
  });

  itWithAllCases('proposes growing batches without pausing while there is a backlog', async () => {
    const served = await withKeys(Array.from({ length: 3600 }, (_, n) => `{s}${n}`));
    await served.pass(100);
    await sweepAtOnce(served);
    expect(lengthsOfEntries(served)).to.deep.equal([500, 1000, 2000, 100]);
    expect(served.shard.timeSample?.expiryLagMs).to.equal(0);
  });

  it('removes a collection that was just deleted in small batches', async () => {
    const replica = Replica.fresh();
    const elements = Array.from({ length: 1600 }, (_, n) => [`m${1000 + n}`, ''] as const);
    await create(replica, 's', { type: 'set', of: birth(1), elements });
    const served = new ServedShard(replica);
    served.group.lead();
    await served.written(write(remove('s')));
    await served.pass(100);
    await sweepAtOnce(served);
    expect(lengthsOfEntries(served)).to.deep.equal([500, 500, 500, 101]);
  });

  it('logs nothing about proposals that a leadership transfer rejects', async () => {
    const served = await withKeys(['k']);
    served.group.propose = (_, done) => {
      done({ kind: 'notApplied', reason: 'transferring' });
    };
    for (let n = 0; n < 5; n++) await served.pass(100);
    expect(served.logged).to.deep.equal([]);
  });

  it('logs one message while its proposals keep being rejected, and reports how long removal is overdue', async () => {
    const served = await withKeys(['k']);
    const propose = served.group.propose.bind(served.group);
    served.group.propose = (_, done) => {
      done({ kind: 'notApplied', reason: 'tooLarge' });
    };
    for (let n = 0; n < 5; n++) await served.pass(100);
    expect(served.logged).to.deep.equal([
      'the removal of expired keys was refused, and is retried',
    ]);
    expect(served.shard.timeSample?.expiryLagMs).to.equal(400);
    served.group.propose = propose;
    await served.pass(100);
    expect(served.shard.timeSample?.expiryLagMs).to.equal(0);
  });

  for (const [othersMs, sliceMs] of [
    [0, 5],
    [20, 20],
    [300, 50],
  ] as const)
    it(`reads a slow disk for ${sliceMs} ms per event-loop tick when other work takes ${othersMs} ms`, async () => {
      const engine = new MemoryEngine();
      const keys = Array.from({ length: 80 }, (_, n) => `k${n}`);
      const served = await withKeys(keys, engine);
      const iterate = engine.iterate.bind(engine);
      let [readsInTurn, readsMost] = [0, 0];
      engine.iterate = (options) => {
        served.clock.stall(1);
        if (readsInTurn === 0)
          setImmediate(() => {
            readsInTurn = 0;
            served.clock.stall(othersMs);
          });
        readsMost = Math.max(readsMost, ++readsInTurn);
        return iterate(options);
      };
      await served.pass(100);
      expect(served.replica.machine.keys).to.equal(0);
      expect(readsMost).to.equal(sliceMs);
    });

  it('starts its index scan after the entries that it has already removed', async () => {
    const engine = new MemoryEngine();
    const served = await withKeys(['{s}a'], engine);
    const dueMs = served.clock.wallMs() + 5000;
    await served.written(write(put('{s}b', 'v', { ttlMs: 5000 })));
    for (let n = 0; n < 3; n++) await served.pass(100);
    const iterate = engine.iterate.bind(engine);
    const starts: bigint[] = [];
    engine.iterate = (options) => {
      const { userKey } = decodeSlotKey(Buffer.concat([options.start, Buffer.from([0, 1])]));
      starts.push(Buffer.from(userKey).readBigUInt64BE());
      return iterate(options);
    };
    await served.pass(5000);
    expect(starts).to.deep.equal([BigInt(dueMs)]);
    expect(served.replica.machine.keys).to.equal(0);
  });

  it('seeks once per slot with expired keys or sessions', async () => {
    const engine = new HookedEngine();
    const served = new ServedShard(Replica.fresh(engine));
    served.group.lead();
    const keys = Array.from({ length: 300 }, (_, n) => `k${n}`);
    const notAfterMs = served.clock.wallMs() + 99;
    await served.written(
      ...keys.map((key, n) => write(put(key, 'v', { ttlMs: 100 }), session(1, n, { notAfterMs }))),
    );
    for (let n = 0; n < 5; n++) await served.pass(100);
    expect(served.replica.machine.keys).to.equal(0);
    expect(engine.iterators).to.equal(new Set(keys.map((key) => slotOf(bytes(key)))).size);
    expect(await served.replica.count('k0', KeyKind.session)).to.equal(0);
  });

  itWithAllCases(
    'spreads the removal of sessions that expire together over one period, and reports no lag',
    async () => {
      const served = new ServedShard();
      served.group.lead();
      const keys = Array.from({ length: 2000 }, (_, n) => `k${n}`);
      const notAfterMs = served.clock.wallMs() + 500;
      await served.written(
        ...keys.map((key, n) => write(put(key, 'v'), session(1, n, { notAfterMs }))),
      );
      const lags: (number | undefined)[] = [];
      const propose = served.group.propose.bind(served.group);
      served.group.propose = (...call) => {
        lags.push(served.shard.timeSample?.expiryLagMs);
        propose(...call);
      };
      for (let ms = 0; ms <= sessionSweepPeriodMs; ms += 1000) await served.pass(1000);
      const lengths = lengthsOfEntries(served);
      expect(lengths.reduce((a, b) => a + b)).to.equal(
        new Set(keys.map((key) => slotOf(bytes(key)))).size,
      );
      expect(Math.max(...lengths)).to.be.below(60);
      expect(new Set(lags)).to.deep.equal(new Set([0]));
      expect(served.shard.hasExpiring).to.equal(false);
    },
  );

  for (const sessions of [1, 16, 17, 40])
    it(`removes a key on time that follows ${sessions} sessions in the index`, async () => {
      const served = await withKeys(['{s}first']);
      const notAfterMs = served.clock.wallMs() + 500;
      await served.written(
        ...Array.from({ length: sessions }, (_, n) =>
          write(put('{s}last', 'v', { ttlMs: 1000 }), session(n + 1, 1, { notAfterMs })),
        ),
      );
      for (let n = 0; n < 9; n++) await served.pass(100);
      expect(served.replica.machine.keys).to.equal(1);
      for (let n = 0; n < 2; n++) await served.pass(100);
      expect(served.replica.machine.keys).to.equal(0);
    });

  it('reads only a few of the index entries that are not due yet', async () => {
    const engine = new MemoryEngine();
    const served = await withKeys(['{s}soon'], engine);
    const later = Array.from({ length: 400 }, (_, n) => put(`{s}${n}`, 'v', { ttlMs: 60_000 }));
    await served.written(...later.map((each) => write(each)));
    const iterate = engine.iterate.bind(engine);
    let entries = 0;
    engine.iterate = (options) => {
      const iterator = iterate(options);
      return {
        next: () => iterator.next().then((page) => ((entries += page.length), page)),
        close: () => iterator.close(),
      };
    };
    for (let n = 0; n < 3; n++) await served.pass(100);
    expect(served.replica.machine.keys).to.equal(later.length);
    expect(entries).to.be.at.most(4);
  });

  it('never returns to the first element of a deleted collection, where only tombstones are left', async () => {
    const engine = new MemoryEngine();
    const replica = Replica.fresh(engine);
    const elements = Array.from({ length: 4000 }, (_, n) => [`m${1000 + n}`, ''] as const);
    await create(replica, 's', { type: 'set', of: birth(1), elements });
    await replica.one(write(remove('s')));
    const iterate = engine.iterate.bind(engine);
    const starts: Uint8Array[] = [];
    engine.iterate = (options) => {
      const { kind } = decodeSlotKey(Buffer.concat([options.start, Buffer.from([0, 1])]));
      if (kind === KeyKind.element) starts.push(Buffer.from(options.start));
      return iterate(options);
    };
    const served = new ServedShard(replica);
    served.group.lead();
    await sweepAtOnce(served);
    expect(starts.length).to.be.within(3, 5);
    expect(starts).to.deep.equal(starts.toSorted((a, b) => Buffer.compare(a, b)));
    expect(await replica.count('s', KeyKind.element)).to.equal(0);
    expect(await replica.count('s', KeyKind.garbage)).to.equal(0);
  });

  describe('with expired collections and a pin', () => {
    const pin = { slot: toSlotOrPin(16_384), key: bytes('{s}'), isPrefix: true };
    const keys = Array.from({ length: 600 }, (_, n) => `{s}${n}`);
    let replica: Replica;
    let served: ServedShard;

    beforeEach(async () => {
      replica = Replica.fresh();
      served = new ServedShard(replica);
      const stores = keys.map((key, n) =>
        storeExpanded(key, 'set', { of: birth(n + 1), expiresAtMs: 2000 }),
      );
      await perform(replica, keys, stores);
    });

    async function finishTransfer(): Promise<void> {
      const state = replica.machine.slotState(pin.slot);
      await sayOfPin(replica, await carryOf(pin, replica, state, keys.length));
      if (replica.machine.slotState(pin.slot).migration?.copied === false) await finishTransfer();
    }

    async function expectSweptSoon(): Promise<void> {
      await served.pass(100);
      await sweepAtOnce(served);
      expect(replica.machine.keys).to.equal(0);
    }

    it('proposes nothing while they enter the pin, and removes them afterwards', async () => {
      await sayOfPin(replica, { kind: 'pin', pin: pin.slot, id: 1, key: pin.key, isPrefix: true });
      served.group.lead();
      await sweepAtOnce(served);
      expect(lengthsOfEntries(served)).to.deep.equal([]);
      await finishTransfer();
      await sayOfPin(replica, { kind: 'pinned', pin: pin.slot, id: 1 });
      await expectSweptSoon();
    });

    itWithAllCases('removes them after they have left the pin', async () => {
      await pinAt(replica, pin, 1);
      const ends = { pin: pin.slot, hashSlot: slotOf(pin.key) };
      await sayOfPin(replica, { kind: 'unpin', ...ends });
      await finishTransfer();
      served.group.lead();
      await sweepAtOnce(served);
      expect(lengthsOfEntries(served)).to.deep.equal([]);
      await sayOfPin(replica, { kind: 'unpinned', ...ends });
      await expectSweptSoon();
    });
  });
});
