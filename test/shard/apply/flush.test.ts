import { expect } from 'chai';
import { KeyKind, MemoryEngine, type KeyRange } from '../../../storage/index.js';
import {
  decodeCommand,
  encodeFlushCommand,
  encodeWrites,
} from '../../../src/shard/apply/codecs/command-codec.js';
import { UnknownCommand } from '../../../src/shard/apply/codecs/unknown-command.js';
import { slotOf, toSlotOrPin } from '../../../src/slots/slot.js';
import { itWithAllCases } from '../../support/cases.js';
import { ManualClock } from '../../support/manual-clock.js';
import { bytes, increment, put, remove, session, write } from '../support/command-texts.js';
import { birth, create } from '../support/expanded.js';
import { pinAt } from '../support/pinning.js';
import { entryOf, Replica, WholeShard } from '../support/replica.js';
import { getDatabaseSlot } from '../../../src/slots/databases.js';
import { slotsToSpans } from '../../../src/slots/slot-spans.js';
import { SlotTable } from '../../../src/slots/slot-table.js';
import { ServedShard } from '../support/served-shard.js';
import { contentOf, expectCounted, expectExactIndex, slotPairs } from '../support/slot-content.js';
import { TwoShards } from '../support/two-shards.js';

const allSlots = [{ first: 0, last: 16_383 }];
const flush = encodeFlushCommand(allSlots, 1000);
const keys = Array.from({ length: 40 }, (_, n) => `k${n}`);

/** An engine that lets a test act after each range delete. */
class ClearingEngine extends MemoryEngine {
  clears = 0;
  afterClear: () => Promise<void> | void = () => undefined;

  override async clear(range: KeyRange): Promise<void> {
    await super.clear(range);
    this.clears++;
    await this.afterClear();
  }
}

/** Stores strings with and without a TTL, a sorted set, a deleted set and a pinned key. */
async function fill(replica: Replica): Promise<void> {
  await replica.write(keys.map((key, n) => write(put(key, 'v', { ttlMs: 5000 * (n % 2) }))));
  await create(replica, 'z', { type: 'zset', of: birth(1), elements: [['a', '1']] });
  await create(replica, 's', { type: 'set', of: birth(2), elements: [['a', '']] });
  await replica.one(write(remove('s')));
  await pinAt(replica, { slot: toSlotOrPin(16_384), key: bytes('k0'), isPrefix: false }, 1);
}

const sessionWrites = ['k0', 'k1', 'z'].map((key, n) =>
  write(put(`{${key}}x`, 'v'), session(1, n)),
);

describe('a flush of a shard', () => {
  it('deletes every record with one range delete, and raises the change numbers', async () => {
    const engine = new ClearingEngine();
    const replica = Replica.fresh(engine);
    await fill(replica);
    const change = replica.change('k1');
    const [result] = await replica.apply([flush]);
    expect(result?.emptiedSlots).to.deep.equal(allSlots);
    expect(await slotPairs(replica)).to.deep.equal([]);
    expect(engine.clears).to.equal(1);
    expect(replica.machine).to.include({ keys: 0, bytes: 0 });
    expect(replica.machine.dueTimes.earliestMs).to.equal(Infinity);
    expect(await replica.one(write(put('k1', 'w')))).to.include({ revision: change + 2 });
  });

  it('D819: does not look at the slots that were never used', async () => {
    const replica = Replica.fresh();
    await replica.one(write(put('k', 'v')));
    const { get } = SlotTable.prototype;
    let lookups = 0;
    SlotTable.prototype.get = function (this: SlotTable<unknown>, slot): unknown {
      lookups++;
      return get.call(this, slot);
    };
    try {
      const [result] = await replica.apply([flush]);
      expect(result?.emptiedSlots).to.deep.equal(allSlots);
    } finally {
      SlotTable.prototype.get = get;
    }
    expect(lookups).to.be.within(1, 100);
  });

  it('reports no slot of another shard as emptied', async () => {
    const slot = slotOf(bytes('{s}'));
    const { source, target } = new TwoShards([slot]);
    const [first, second] = [await source.apply([flush]), await target.apply([flush])];
    expect(first[0]?.emptiedSlots).to.deep.equal(allSlots);
    expect(second[0]?.emptiedSlots).to.deep.equal([]);
  });

  it('keeps the keys of other slots', async () => {
    const replica = Replica.fresh();
    await fill(replica);
    await replica.apply([encodeFlushCommand([{ first: 3000, last: 8000 }], 1000)]);
    for (const key of keys) {
      const slot = slotOf(bytes(key));
      expect((await replica.get(key)) === undefined, key).to.equal(slot >= 3000 && slot <= 8000);
    }
  });

  it('D107: of one database leaves a slot alone that also has other keys', async () => {
    const slots = slotsToSpans([getDatabaseSlot(1)]);
    for (const neighbour of [undefined, 'a{redis.db1}', '~{redis.db1}']) {
      const replica = Replica.fresh();
      await replica.one(write(put('{redis.db1}k', 'v')));
      if (neighbour !== undefined) await replica.one(write(put(neighbour, 'v')));
      const [result] = await replica.apply([encodeFlushCommand(allSlots, 1000, 1)]);
      expect(result?.emptiedSlots).to.deep.equal(neighbour === undefined ? slots : []);
      expect(replica.machine.keys).to.equal(neighbour === undefined ? 0 : 2);
    }
  });

  it('D21: keeps sessions, so that a retry is not applied again, and still lets them expire', async () => {
    const replica = Replica.fresh();
    const counted = write(increment('n', 1, 5000), session(1, 1));
    const first = await replica.one(counted);
    await replica.apply([flush]);
    expect(await replica.one(counted)).to.deep.equal(first);
    expect(await replica.get('n')).to.equal(undefined);
    const restarted = await Replica.load(replica.engine);
    const slot = slotOf(bytes('n'));
    const content = await contentOf(restarted, slot);
    expect(content.sessions.size).to.equal(1);
    expectCounted(restarted, slot, content);
    await expectExactIndex(restarted, slot, content);
  });

  it('D87: deletes the earlier writes of its batch, and spares the later ones', async () => {
    const replica = Replica.fresh();
    const set = (key: string): Uint8Array => encodeWrites([write(put(key, 'v'))], 1000);
    await replica.apply([set('{s}before'), flush, set('{s}after')]);
    expect(await replica.get('{s}before')).to.equal(undefined);
    expect(await replica.get('{s}after')).to.include({ revision: 3 });
  });

  itWithAllCases(
    'D87: has the same result when it is replayed after a crash at any of its writes',
    async () => {
      let replays = 0;
      for (let lost = 1; ; lost++) {
        const replica = Replica.fresh();
        await fill(replica);
        await replica.write(sessionWrites);
        const { index } = replica;
        await replica.apply([flush]);
        const expected = await replica.hash();
        const restarted = await replica.crash(lost);
        if (restarted.index < index) break;
        expect(restarted.index).to.equal(index);
        if ((await restarted.get('z')) !== undefined)
          expect(await restarted.count('z', KeyKind.element)).to.equal(1);
        await restarted.apply([flush]);
        expect(await restarted.hash()).to.deep.equal(expected);
        replays++;
      }
      // The flush makes four range deletes, restores the expiry of three sessions, and has its batch.
      expect(replays).to.equal(8);
    },
  );

  it('D88: leaves a migrating slot alone on both shards, and does not report it as emptied', async () => {
    const slot = slotOf(bytes('{s}'));
    const two = new TwoShards([slot]);
    await two.source.one(write(put('{s}a', 'v')));
    await two.begin();
    await two.copyAll();
    for (const replica of [two.source, two.target]) {
      const [result] = await replica.apply([
        encodeFlushCommand([{ first: slot, last: slot }], 1000),
      ]);
      expect(result?.emptiedSlots).to.deep.equal([]);
      expect(await replica.count('{s}a', KeyKind.value)).to.equal(1);
    }
  });

  it('does not change an open engine snapshot, such as that of a backup', async () => {
    const replica = Replica.fresh();
    await fill(replica);
    const snapshot = replica.engine.openSnapshot(replica.machine.range);
    await replica.apply([flush]);
    const key = replica.machine.valueKey(slotOf(bytes('k1')), bytes('k1'));
    expect(snapshot.get(key)).to.not.equal(undefined);
    snapshot.close();
  });

  it('D24: is covered by the session token as soon as a key is gone, and admits no stale read meanwhile', async () => {
    const engine = new ClearingEngine();
    const served = new ServedShard(Replica.fresh(engine));
    served.group.lead();
    await served.written(write(put('k', 'v')));
    await served.values(['k']);
    const seen: object[] = [];
    engine.afterClear = async () => {
      served.group.readsAtOnce = false;
      const stale = served.read(['k'], { kind: 'stale', maxStalenessMs: 60_000 });
      await served.settle();
      const change = served.replica.machine.getNewestChangeNumber(slotOf(bytes('k')));
      seen.push({ change, answers: stale.answers.length });
    };
    await served.shard.flush(allSlots);
    expect(seen).to.deep.equal([{ change: 2, answers: 0 }]);
    expect(await served.values(['k'], { kind: 'stale', maxStalenessMs: 60_000 })).to.deep.equal([
      undefined,
    ]);
  });

  it('R48: yields to the event loop between slow range deletes', async () => {
    const clock = new ManualClock();
    const engine = new ClearingEngine();
    const replica = Replica.fresh(engine, 1, (...at) => new WholeShard(...at, clock));
    await replica.write(keys.map((key, n) => write(put(key, 'v'), session(1, n))));
    engine.afterClear = () => {
      clock.stall(1);
    };
    let ticks = 0;
    await replica.machine.apply([entryOf(flush, 2)], engine.batch(), () =>
      Promise.resolve(void ticks++),
    );
    expect(ticks).to.equal(Math.floor(engine.clears / 5));
    expect(ticks).to.be.above(5);
  });

  it('D16: stops a program that does not know its scope', () => {
    const unknown = Buffer.from(flush);
    unknown[10] = 16;
    expect(() => decodeCommand(unknown)).to.throw(UnknownCommand, 'flush scope 16');
  });
});
