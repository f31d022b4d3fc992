import { expect } from 'chai';
import type { PinRule } from '../../../src/slots/pins.js';
import { toSlotOrPin, slotOf, type Slot } from '../../../src/slots/slot.js';
import type { SlotPosition } from '../../../src/shard/reads/slot-position.js';
import {
  SlotOwnership,
  type SlotMigration,
  type SlotState,
} from '../../../src/shard/migration/slot-state.js';
import { bytes, put, session, text, transaction, write } from '../support/command-texts.js';
import { HookedEngine } from '../support/hooked-engine.js';
import { pinAt, unpinAt } from '../support/pinning.js';
import { Replica } from '../support/replica.js';
import { ServedShard } from '../support/served-shard.js';

const home = slotOf(bytes('{t}'));
const key = '{t}m';
const other = '{t}z';
const pin: PinRule = { slot: toSlotOrPin(16_384), key: bytes(key), isPrefix: false };
const laterPin: PinRule = { ...pin, slot: toSlotOrPin(16_385) };

const single = write(put(key, 'v'));
const across = write(transaction([], [put(key, 'v'), put(other, 'v')]));

const towards = (peer: number): SlotMigration => ({
  id: 50,
  peer,
  from: 0,
  logTimeMs: 0,
  copied: true,
  through: 0,
  hasTombstones: false,
  cursor: bytes(''),
});

/** Writes slot states like migrations do. */
async function set(replica: Replica, slot: Slot, changes: Partial<SlotState>): Promise<void> {
  await replica.setSlotState(slot, { ...replica.machine.slotState(slot), ...changes });
}

/**
 * Creates a replica on which a key was pinned, after which both the pin and the hash slot migrated
 * away.
 */
async function withDeadPin(): Promise<Replica> {
  const replica = Replica.fresh();
  await pinAt(replica, pin, 7);
  const { ownership } = replica.machine.slotState(pin.slot);
  expect(ownership, 'the pin is served').to.equal(SlotOwnership.owned);
  await set(replica, pin.slot, {
    ownership: SlotOwnership.absent,
    migration: towards(2),
    epoch: 2,
  });
  await set(replica, home, { ownership: SlotOwnership.absent, migration: towards(3), pins: [] });
  return replica;
}

describe('the slot that serves a key (its hash slot, or a pin: a slot of its own)', () => {
  for (const [name, ownership] of [
    ['about to come back', SlotOwnership.ready],
    ['about to leave again', SlotOwnership.frozen],
  ] as const) {
    it(`R71: is the hash slot, not an old pin, while the hash slot is ${name}`, async () => {
      const replica = await withDeadPin();
      await set(replica, home, { ownership, migration: towards(3), epoch: 3 });
      expect(await replica.one(single)).to.deep.equal({ kind: 'refused', refusal: 'moving' });
      expect(await replica.one(across)).to.deep.equal({ kind: 'refused', refusal: 'moving' });
    });
  }

  it("D31: redirects a key to its pin's owner, and a transaction to the hash slot's owner, if both have migrated", async () => {
    const replica = await withDeadPin();
    const wrongShard = { kind: 'refused', refusal: 'wrongShard' };
    expect(await replica.one(single)).to.deep.equal({ ...wrongShard, pin: pin.slot });
    expect(await replica.one(across)).to.deep.equal(wrongShard);
  });

  it('is ambiguous for a transaction with keys inside and outside a pin, which is rejected', async () => {
    const replica = Replica.fresh();
    await pinAt(replica, pin, 7);
    const refusal = { kind: 'refused', refusal: 'tooManySlots', pin: pin.slot };
    expect(await replica.one(across)).to.deep.equal(refusal);
    await set(replica, pin.slot, { ownership: SlotOwnership.absent, migration: towards(2) });
    expect(await replica.one(across)).to.deep.equal(refusal);
    await set(replica, home, { ownership: SlotOwnership.frozen, migration: towards(2) });
    expect(await replica.one(across)).to.deep.equal({ kind: 'refused', refusal: 'moving' });
  });

  it('is the active pin, not an earlier pin of the same key that is being removed', async () => {
    const replica = Replica.fresh();
    await pinAt(replica, pin, 7);
    await unpinAt(replica, pin);
    await pinAt(replica, laterPin, 8);
    const left = { ownership: SlotOwnership.handedOver, migration: towards(2) };
    await set(replica, pin.slot, left);
    await set(replica, home, { ownership: SlotOwnership.absent, migration: towards(2), pins: [] });
    expect(await replica.one(single)).to.include({ kind: 'put', applied: true });
  });
});

describe('a transaction in a client session, after some of its keys were pinned (moved to a slot of their own)', () => {
  it('R76: returns its original result if it is a retry, and is rejected for spanning two slots if it is new', async () => {
    const replica = Replica.fresh();
    const { operation } = across;
    const first = await replica.one(write(operation, session(1, 1)));
    expect(first).to.include({ kind: 'transaction', succeeded: true });
    await pinAt(replica, pin, 7);
    expect(await replica.one(write(operation, session(1, 1)))).to.deep.equal(first);
    const { change } = replica.machine.slotState(home);
    const refusal = { kind: 'refused', refusal: 'tooManySlots', pin: pin.slot };
    expect(await replica.one(write(operation, session(1, 2)))).to.deep.equal(refusal);
    expect(await replica.one(across), 'without a session').to.deep.equal(refusal);
    expect(replica.machine.slotState(home).change, 'nothing was written').to.equal(change);
  });

  it('D21: fails as an expired session if its retry deadline has passed', async () => {
    const replica = Replica.fresh();
    const { operation } = across;
    await pinAt(replica, pin, 7);
    const late = write(operation, session(1, 1, { notAfterMs: 500 }));
    expect(await replica.one(late)).to.deep.equal({ kind: 'refused', refusal: 'sessionExpired' });
  });
});

describe('reads of a pinned key (one with a slot of its own) on a follower, with a session token', () => {
  /** Makes a follower that has the pin but not its hash slot, and gets no messages. */
  async function cutOff(): Promise<{ readonly served: ServedShard; readonly born: SlotPosition }> {
    const served = new ServedShard(Replica.fresh(new HookedEngine()));
    const { replica } = served;
    await replica.one(single);
    await pinAt(replica, pin, 7);
    const [own] = replica.machine.slotState(pin.slot).pins;
    if (own === undefined) throw new Error('a pin knows itself');
    await set(replica, home, { ownership: SlotOwnership.absent, migration: towards(2), pins: [] });
    served.group.caughtUpAtMs = served.clock.monotonicMs();
    served.group.readsAtOnce = false;
    const born = { slot: home, epoch: own.epoch, revision: own.change, logTimeMs: 0 };
    return { served, born };
  }

  const isAnswered = async (
    served: ServedShard,
    ...positions: readonly SlotPosition[]
  ): Promise<boolean> => {
    const known = new Map(positions.map((each) => [each.slot, each]));
    const level = { kind: 'atLeast', positions: known, maxStalenessMs: 10_000 } as const;
    const call = served.read([key], level);
    await served.settle();
    if (call.answers.length > 0) return true;
    served.group.releaseReads();
    await served.settle();
    expect(call.result.values, 'it is there, as the leader says').to.have.length(1);
    return false;
  };

  it("D24: are served immediately if the token names the key's own slot, or dates from before the pinning", async () => {
    const { served, born } = await cutOff();
    expect(await isAnswered(served)).to.equal(true);
    expect(await isAnswered(served, born)).to.equal(true);
    expect(await isAnswered(served, { ...born, revision: born.revision - 1 })).to.equal(true);
  });

  it('D24: consult the leader if the token has a later position of the hash slot, as the key may be unpinned', async () => {
    const { served, born } = await cutOff();
    const later = { ...born, revision: born.revision + 1 };
    expect(await isAnswered(served, later)).to.equal(false);
    expect(await isAnswered(served, { ...born, epoch: born.epoch + 1 })).to.equal(false);
  });
});

describe('a scan over a hash slot and a pin (keys moved from it to a slot of their own)', () => {
  it('never shows a partial transaction in a page, even if it spans the pin and the hash slot', async () => {
    const engine = new HookedEngine();
    const served = new ServedShard(Replica.fresh(engine));
    served.group.lead();
    for (const name of ['{t}a', key, other]) await served.written(write(put(name, 'old')));
    await pinAt(served.replica, pin, 7);
    engine.onPage = async () => {
      await served.replica.write([write(transaction([], [put('{t}a', 'new'), put(other, 'new')]))]);
    };
    const seen: string[][] = [];
    let page = await served.page({ slot: home });
    for (;;) {
      seen.push(page.kvs.map((kv) => `${text(kv.key)} ${text(kv.value)}`));
      if (page.done) break;
      page = await served.page({ slot: home, cursor: page.cursor });
    }
    expect(seen).to.deep.equal([['{t}a old'], ['{t}m old'], ['{t}z new']]);
  });
});
