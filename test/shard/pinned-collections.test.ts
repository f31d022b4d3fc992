/** Collections with a record for each element that go into a pin and come back. */
import { expect } from 'chai';
import { encodeExpire } from '../../src/shard/apply/command-codec.js';
import type { Slot } from '../../src/slots/slot.js';
import { slotOf } from '../../src/slots/slot.js';
import { bytes, put, remove, write } from './command-texts.js';
import { birth, create, perform, sweptFrom } from './expanded.js';
import { carryOf, pinAt, sayOfPin, unpinAt } from './pinning.js';
import { Replica } from './replica.js';
import { contentOf, expectCounted, expectNoOrphans } from './slot-content.js';

const home = slotOf(bytes('{s}'));
const pin = { slot: 16_384 as Slot, key: bytes('{s}a'), isPrefix: true };
const members = Array.from({ length: 23 }, (_, n) => [`m${n}`, String(n - 9)] as const);

/** Elements and garbage of both slots, when nothing is between them. */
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

/** Two collections that are pinned, one that is not, and one that is gone. */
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

describe('collections that are pinned', () => {
  it('take their elements along and back, as they are, and leave garbage where it is', async () => {
    const replica = await filled();
    const before = await contentOf(replica, home);
    await pinAt(replica, pin, 1);
    await expectWhole(replica, 46, 46);
    await unpinAt(replica, pin);
    await expectWhole(replica, 0, 92);
    expect(await contentOf(replica, home)).to.deep.include({
      values: before.values,
      elements: before.elements,
      checksum: before.sum,
    });
  });

  it('go piece by piece, none larger than its room, the elements before their value', async () => {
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

  it('expire when they have arrived, not on their way', async () => {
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

  it('leave nothing behind when they were deleted inside of the pin', async () => {
    const replica = await filled();
    await pinAt(replica, pin, 1);
    const removed = await perform(replica, ['{s}a'], [{ kind: 'remove', key: bytes('{s}a') }]);
    expect(removed).to.equal('applied');
    await expectWhole(replica, 46, 46);
    await unpinAt(replica, pin);
    await expectWhole(replica, 0, 69);
  });
});
