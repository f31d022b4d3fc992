/** Tests pinning and unpinning of collections that have one record per element. */
import { expect } from 'chai';
import { encodeExpire } from '../../../src/shard/apply/codecs/command-codec.js';
import type { Slot } from '../../../src/slots/slot.js';
import { slotOf } from '../../../src/slots/slot.js';
import { bytes, put, remove, write } from '../support/command-texts.js';
import { birth, create, perform, sweptFrom } from '../support/expanded.js';
import { carryOf, pinAt, sayOfPin, unpinAt } from '../support/pinning.js';
import { Replica } from '../support/replica.js';
import { contentOf, expectCounted, expectNoOrphans } from '../support/slot-content.js';

const home = slotOf(bytes('{s}'));
const pin = { slot: 16_384 as Slot, key: bytes('{s}a'), isPrefix: true };
const members = Array.from({ length: 23 }, (_, n) => [`m${n}`, String(n - 9)] as const);

/** Checks the elements and garbage of the pin and the hash slot, while no keys are being moved. */
async function expectWhole(replica: Replica, inPin: number, atHome: number): Promise<void> {
  for (const [slot, length] of [
    [pin.slot, inPin],
    [home, atHome],
  ] as const) {
    const content = await contentOf(replica, slot);
    expectCounted(replica, slot, content);
    expectNoOrphans(content, slot);
    expect(content.elements.size, `elements of slot ${slot}`).to.equal(length);
  }
}

/** Creates four collections: two to be pinned, one outside the pin, and one deleted. */
async function filled(): Promise<Replica> {
  const replica = Replica.fresh();
  for (const [n, name] of ['a', 'a1', 'b', 'a0'].entries()) {
    const type = n === 1 ? 'hash' : 'zset';
    await create(replica, `{s}${name}`, { type, of: birth(n + 1), elements: members });
  }
  await replica.one(write(put('{s}a2', 'a string')));
  await replica.one(write(remove('{s}a0')));
  return replica;
}

describe('pinned collections (moved from their hash slot to a slot of their own)', () => {
  it('keep their elements when pinned and unpinned, while elements of deleted collections stay behind', async () => {
    const replica = await filled();
    const before = await contentOf(replica, home);
    await pinAt(replica, pin, 1);
    await expectWhole(replica, 46, 46);
    await unpinAt(replica, pin);
    await expectWhole(replica, 0, 92);
    expect(await contentOf(replica, home)).to.deep.include({
      values: before.values,
      elements: before.elements,
      checksum: before.checksum,
    });
  });

  it('are moved in size-limited chunks, with the elements before the metadata', async () => {
    const replica = await filled();
    const { slot, key, isPrefix } = pin;
    await sayOfPin(replica, { kind: 'pin', pin: slot, id: 1, key, isPrefix });
    for (let pieces = 0; ; pieces++) {
      const state = replica.machine.slotState(slot);
      if (state.migration?.copied === true) {
        expect(pieces).to.be.at.least(49 / 4);
        break;
      }
      const step = await carryOf(pin, replica, state, 4);
      expect(step.kind === 'carry' && step.records.length).to.be.within(1, 4);
      await sayOfPin(replica, step);
      const { values, elements } = await contentOf(replica, slot);
      for (const [name, { birth: of = '' }] of values) {
        const own = [...elements.keys()].filter((each) => of !== '' && each.startsWith(of));
        expect(own.length, name).to.equal(of === '' ? 0 : members.length);
      }
    }
    await sayOfPin(replica, { kind: 'pinned', pin: slot, id: 1 });
    await expectWhole(replica, 46, 46);
  });

  it('expire only after their move has finished', async () => {
    const replica = await filled();
    const expiry = { kind: 'expiry', key: bytes('{s}a'), expiresAtMs: 1500 } as const;
    await perform(replica, ['{s}a'], [expiry]);
    const { slot, key, isPrefix } = pin;
    await sayOfPin(replica, { kind: 'pin', pin: slot, id: 1, key, isPrefix });
    await sayOfPin(replica, await carryOf(pin, replica, replica.machine.slotState(slot), 4));
    const expire = async (from: Slot): Promise<void> => {
      await replica.apply([encodeExpire(await sweptFrom(replica, from, 100), 2000)]);
    };
    await expire(home);
    await pinAt(replica, pin, 1);
    await expectWhole(replica, 46, 23);
    await expire(slot);
    expect((await contentOf(replica, slot)).garbage.size).to.equal(1);
    await expire(slot);
    await expectWhole(replica, 23, 23);
  });

  it('leave no records behind if they were deleted while pinned', async () => {
    const replica = await filled();
    await pinAt(replica, pin, 1);
    const removed = await perform(replica, ['{s}a'], [{ kind: 'remove', key: bytes('{s}a') }]);
    expect(removed).to.equal('applied');
    await expectWhole(replica, 46, 46);
    await unpinAt(replica, pin);
    await expectWhole(replica, 0, 69);
  });
});
