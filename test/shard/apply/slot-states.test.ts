import { expect } from 'chai';
import { bootstrapSlotState, tryUpdateCounters } from '../../../src/shard/migration/slot-state.js';
import { slotOf } from '../../../src/slots/slot.js';
import { bytes, put, write } from '../support/command-texts.js';
import { Replica } from '../support/replica.js';

describe('the in-memory state of a slot', () => {
  it('D23: shows the new key count after a write, while copies taken earlier keep the old count', async () => {
    const replica = Replica.fresh();
    const { machine } = replica;
    const slot = slotOf(bytes('k'));
    const states = [machine.live.slotState(slot)];
    await replica.one(write(put('k', 'v')));
    states.push(
      machine.slotState(slot),
      ...machine.knownSlots().values(),
      machine.live.slotState(slot),
    );
    await replica.one(write(put('{k}2', 'v')));
    expect(states.map(({ keys }) => keys)).to.deep.equal([0, 1, 1, 2]);
  });

  it('D23: is updated in place only for its counters (change number, keys, bytes, checksum), never for other fields', () => {
    const taken = Object.keys(bootstrapSlotState).filter((field) => {
      const [state, next] = [{ ...bootstrapSlotState }, { ...bootstrapSlotState, [field]: 7 }];
      const isTaken = tryUpdateCounters(state, next);
      expect(state, field).to.deep.equal(isTaken ? next : bootstrapSlotState);
      return isTaken;
    });
    expect(taken).to.deep.equal(['change', 'keys', 'bytes', 'checksum']);
  });
});
