/** Tests the indexes, deletion and migration of expanded collections (one record per element). */
import { expect } from 'chai';
import { stateMachineKey, MemoryEngine } from '../../../storage/index.js';
import { encodeExpire, type DueRecord } from '../../../src/shard/apply/codecs/command-codec.js';
import { ShardMachine } from '../../../src/shard/apply/shard-machine.js';
import { GarbageCollector } from '../../../src/shard/expiry/garbage-collector.js';
import { slotOf } from '../../../src/slots/slot.js';
import { bytes, put, remove, write } from '../support/command-texts.js';
import {
  birth,
  create,
  perform,
  putElement,
  storeExpanded,
  sweptFrom,
  takeElement,
} from '../support/expanded.js';
import { Replica } from '../support/replica.js';
import {
  contentOf,
  expectCounted,
  expectNoOrphans,
  type SlotContent,
} from '../support/slot-content.js';
import { TwoShards } from '../support/two-shards.js';

const slot = slotOf(bytes('{s}'));
const members = Array.from({ length: 40 }, (_, n) => [`m${n}`, String(n - 20)] as const);

async function checked(replica: Replica): Promise<SlotContent> {
  const content = await contentOf(replica, slot);
  expectCounted(replica, slot, content);
  expectNoOrphans(content, slot);
  return content;
}

async function sweep(replica: Replica, count: number): Promise<void> {
  const due = await sweptFrom(replica, slot, count);
  await replica.apply([encodeExpire(due, replica.machine.logTimeMs)]);
}

/** Creates one live, one deleted and one renamed collection. */
async function fill(replica: Replica): Promise<void> {
  await create(replica, '{s}a', { type: 'zset', of: birth(1), elements: members });
  await create(replica, '{s}b', { type: 'hash', of: birth(2), elements: members });
  await create(replica, '{s}c', { type: 'zset', of: birth(3), elements: members });
  await replica.one(write(remove('{s}b')));
  await perform(
    replica,
    ['{s}c', '{s}d'],
    [storeExpanded('{s}d', 'zset', { of: birth(3) }), { kind: 'remove', key: bytes('{s}c') }],
  );
}

describe('collections stored as one record per element', () => {
  it('list each member once in the score index, with its latest score', async () => {
    const replica = Replica.fresh();
    const of = birth(1);
    await create(replica, '{s}a', { type: 'zset', of, elements: members });
    const changes = [putElement(of, 'zset', ['m3', '1e9']), takeElement(of, 'm4')];
    await perform(replica, ['{s}a'], [...changes, storeExpanded('{s}a', 'zset', { of })]);
    const { scores, elements, garbage } = await checked(replica);
    expect([scores.length, elements.size, garbage.size]).to.deep.equal([39, 39, 0]);
  });

  it('leave elements for garbage collection when replaced, deleted or expired, but not when renamed', async () => {
    const replica = Replica.fresh();
    await fill(replica);
    expect((await checked(replica)).garbage.size).to.equal(1);
    await replica.one(write(put('{s}a', 'a string')));
    const expiry = { kind: 'expiry', key: bytes('{s}d'), expiresAtMs: 1500 } as const;
    await perform(replica, ['{s}d'], [expiry]);
    await replica.apply([encodeExpire(await sweptFrom(replica, slot, 10), 2000)]);
    const { garbage, elements } = await checked(replica);
    expect(garbage.size).to.equal(3);
    expect(elements.size).to.equal(100);
  });

  it('are garbage-collected incrementally until no record remains', async () => {
    const replica = Replica.fresh();
    await fill(replica);
    await replica.one(write(remove('{s}a')));
    await replica.one(write(remove('{s}d')));
    for (let left = 120; left > 0; left -= 30) {
      expect((await checked(replica)).elements.size).to.equal(left);
      await sweep(replica, 10);
    }
    const { garbage, bytes: size } = await checked(replica);
    expect([garbage.size, size]).to.deep.equal([0, 0]);
    expect(await replica.dueOf(slot)).to.deep.equal([]);
  });

  it("D20: do not advance the slot's revision counter when the same elements are garbage-collected a second time", async () => {
    const replica = Replica.fresh();
    await fill(replica);
    const due = encodeExpire(await sweptFrom(replica, slot, 10), 1000);
    await replica.apply([due]);
    const { change } = replica.machine.slotState(slot);
    await replica.apply([due]);
    expect(replica.machine.slotState(slot).change).to.equal(change);
  });

  it("R73: are left alone by the old shard's garbage collector after their slot has migrated away", async () => {
    const two = new TwoShards([slot]);
    await fill(two.source);
    const place = { slot, instance: two.stateAt(two.source).instance };
    const due = (await two.source.dueOf(slot)).find(({ kind }) => kind === 'garbage');
    if (due === undefined) throw new Error('no garbage');
    const remains = (): Promise<readonly DueRecord[]> =>
      new GarbageCollector(two.source).listRemovable(due, place, { count: 100, bytes: 1 << 20 });
    expect(await remains()).to.have.length(members.length + 1);
    await two.migrate();
    // Otherwise a sweep with a stale garbage record would report that no elements remain, although
    // the slot may migrate back.
    expect(await remains()).to.deep.equal([]);
  });

  it('R70, R73: migrate with their slot, including concurrent changes, and survive a restart of the target', async () => {
    const two = new TwoShards([slot]);
    await fill(two.source);
    await two.begin();
    for (let n = 0; n < 5; n++) {
      const part = await two.nextPart(slot, 500);
      if (part !== undefined) await two.chunk([part]);
    }
    const of = birth(1);
    const changes = [putElement(of, 'zset', ['m3', '1e9']), takeElement(of, 'm4')];
    await perform(two.source, ['{s}a'], [...changes, storeExpanded('{s}a', 'zset', { of })]);
    await two.source.one(write(remove('{s}d')));
    await sweep(two.source, 5);
    await two.copyAll();
    await two.freeze(2000);
    await two.copyAll();
    const wanted = await contentOf(two.source, slot);
    await two.seal();
    expect((await two.handover()).mismatchedSlots).to.deep.equal([]);
    await two.activate();
    await two.say(two.source, 'collect');
    const moved = await checked(two.target);
    for (const part of ['values', 'elements', 'garbage', 'scores', 'checksum'] as const)
      expect(moved[part], part).to.deep.equal(wanted[part]);
    expect((await contentOf(two.source, slot)).dead).to.deep.equal([]);

    const again = await Replica.load(two.target.engine, 2, (...at) => new ShardMachine(...at));
    expect(await again.hash()).to.deep.equal(await two.target.hash());
    while ((await checked(again)).garbage.size > 0) await sweep(again, 20);
    expect((await checked(again)).elements.size).to.equal(39);
  });
});

describe('a shard with data that older versions cannot read', () => {
  const versionOf = async ({ engine, prefix }: Replica): Promise<number | undefined> => {
    const [summary] = await engine.getMany([stateMachineKey(prefix, 'summary')]);
    return summary?.[0];
  };

  it('raises its format version when it first applies the writes of a Redis command, and keeps that version after a restart', async () => {
    const replica = Replica.fresh(new MemoryEngine());
    await replica.one(write(put('{s}a', '1')));
    expect(await versionOf(replica)).to.equal(1);
    await perform(replica, ['{s}a'], []);
    expect(await versionOf(replica)).to.equal(2);
    const again = await Replica.load(replica.engine);
    await again.one(write(put('{s}a', '2')));
    expect(await versionOf(again)).to.equal(2);
  });

  it('raises its format version when a migration imports such data', async () => {
    const two = new TwoShards([slot]);
    await two.source.one(write(put('{s}b', '1')));
    await two.begin();
    await two.copyAll();
    expect(await versionOf(two.target)).to.equal(1);
    await create(two.source, '{s}a', { type: 'set', of: birth(1), elements: members });
    await two.copyAll();
    expect(await versionOf(two.target)).to.equal(2);
  });
});
