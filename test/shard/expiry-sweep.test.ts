import { expect } from 'chai';
import { decodeCommand } from '../../src/shard/apply/command-codec.js';
import { slotOf } from '../../src/slots/slot.js';
import { decodeSlotKey, MemoryEngine } from '../../storage/index.js';
import { bytes, put, remove, write } from './support/command-texts.js';
import { birth, create } from './support/expanded.js';
import { Replica } from './support/replica.js';
import { ServedShard } from './support/served-shard.js';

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

  it('proposes growing batches without pausing while there is a backlog', async () => {
    const served = await withKeys(Array.from({ length: 3600 }, (_, n) => `{s}${n}`));
    await served.pass(100);
    await sweepAtOnce(served);
    expect(lengthsOfEntries(served)).to.deep.equal([500, 1000, 2000, 100]);
    expect(served.shard.timeSample?.expiryLagMs).to.equal(0);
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
});
