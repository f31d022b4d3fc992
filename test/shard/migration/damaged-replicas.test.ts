import { expect } from 'chai';
import { buildStepArgs } from '../../../src/shard/migration/migration-step.js';
import { SlotOwnership } from '../../../src/shard/migration/slot-state.js';
import { slotOf, toSlotOrPin } from '../../../src/slots/slot.js';
import { MemoryEngine } from '../../../storage/index.js';
import { bytes, put, remove } from '../support/command-texts.js';
import { pinAt, unpinAt } from '../support/pinning.js';
import { lock, store } from '../support/planted-locks.js';
import { TwoShards } from '../support/two-shards.js';

const slot = slotOf(bytes('{s}'));

describe('a replica whose records or locks differ from those of its leader', () => {
  let two: TwoShards;
  beforeEach(async () => {
    two = new TwoShards([slot]);
    await two.source.one({ operation: put('{s}key', 'value'), session: undefined });
  });

  /** Freezes the slot, and returns a function that hands it over with the leader's totals of this moment. */
  async function freeze(): Promise<() => Promise<SlotOwnership>> {
    await two.say(two.source, 'indexedFreeze');
    const args = { ...buildStepArgs(slot, two.stateAt(two.source)), freezeIndex: two.source.index };
    return async () => {
      await two.tell(two.source, 'indexedHandover', [args]);
      return two.stateAt(two.source).ownership;
    };
  }

  it('D750: obeys a handover although a lock has kept it from freezing, and reports that', async () => {
    await two.begin();
    await lock(two.source, store('{s}key', 'locked'));
    const handOver = await freeze();
    expect(two.stateAt(two.source).ownership).to.equal(SlotOwnership.exporting);
    expect(await handOver()).to.equal(SlotOwnership.handedOver);
    expect(two.source.mismatchedSlots).to.deep.equal([slot]);
  });

  for (const isLocked of [false, true])
    it(`D750: ignores a handover that a thaw has overtaken, ${isLocked ? 'with' : 'without'} a lock`, async () => {
      await two.begin();
      if (isLocked) await lock(two.source, store('{s}key', 'locked'));
      const handOver = await freeze();
      await two.say(two.source, 'thaw');
      expect(await handOver()).to.equal(SlotOwnership.exporting);
      const handOverAgain = await freeze();
      expect(await handOver()).not.to.equal(SlotOwnership.handedOver);
      expect(await handOverAgain()).to.equal(SlotOwnership.handedOver);
    });

  it('keeps the index of a freeze in snapshots, and stores the earlier format again after the handover', async () => {
    await two.begin();
    const handOver = await freeze();
    const copy = await two.source.copyTo(new MemoryEngine(), 3);
    expect(two.stateAt(copy).migration?.freezeIndex).to.equal(two.source.index);
    await handOver();
    expect(two.source.mismatchedSlots).to.deep.equal([]);
    expect(two.stateAt(two.source).migration).not.to.have.property('freezeIndex');
  });

  it('keeps applying entries after a client has deleted a record that damage has made larger', async () => {
    await two.source.damage('{s}key', 'wrong'.repeat(100));
    await two.source.one({ operation: remove('{s}key'), session: undefined });
    expect(two.stateAt(two.source)).to.include({ keys: 0, bytes: 0 });
  });

  it('reports a key that an unpin has left behind, because the leader has lost it', async () => {
    const pin = { slot: toSlotOrPin(16_384), key: bytes('{s}key'), isPrefix: false };
    await pinAt(two.source, pin, 1);
    await two.source.damage('{s}key');
    await unpinAt(two.source, pin);
    expect(two.source.mismatchedSlots).to.deep.equal([pin.slot]);
  });
});
