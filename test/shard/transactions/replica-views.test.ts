import { expect } from 'chai';
import type { ReplicaView } from '../../../src/shard/transactions/calls.js';
import { slotCount, slotOf, toSlotOrPin } from '../../../src/slots/slot.js';
import { KeyKind } from '../../../storage/index.js';
import { bytes, put, write } from '../support/command-texts.js';
import { carryOf, pinAt, sayOfPin } from '../support/pinning.js';
import { ServedShard } from '../support/served-shard.js';

const key = bytes('key');
const slot = slotOf(key);
const pin = { slot: toSlotOrPin(slotCount), key, isPrefix: false };

describe('a view of a follower', () => {
  let served: ServedShard;
  let view: ReplicaView;
  beforeEach(async () => {
    served = new ServedShard();
    await served.replica.write([write(put('key', 'value'))]);
    view = (await served.shard.transactions.openView()) ?? expect.fail('there is no view');
    expect(await findAnswered()).to.eql([true, true]);
  });
  afterEach(() => served.shard.close());

  /** Returns whether the view answers a read of the key, and a query in its slot. */
  async function findAnswered(): Promise<readonly boolean[]> {
    const { change } = served.replica.machine.slotState(slot);
    const query = { kind: 'record', recordKind: KeyKind.element, key } as const;
    const [found] = await view.readKeys([key]);
    return [found !== undefined, (await view.answer([{ slot, change, query }])) !== undefined];
  }

  it('T18: answers nothing during and after a snapshot install', async () => {
    served.group.caughtUpAtMs = Number.NEGATIVE_INFINITY;
    expect(await findAnswered()).to.eql([false, false]);
    await served.replica.machine.load();
    served.group.releaseReads();
    expect(await findAnswered()).to.eql([false, false]);
  });

  it('T18: answers nothing once a pin has taken records out of a slot', async () => {
    await pinAt(served.replica, pin, 1);
    expect(await findAnswered()).to.eql([false, false]);
  });

  it('T18: answers nothing while the engine holds a batch that is not published', async () => {
    const { replica, shard } = served;
    await sayOfPin(replica, { kind: 'pin', pin: pin.slot, id: 1, key, isPrefix: false });
    view = (await shard.transactions.openView()) ?? expect.fail('there is no view');
    // This step takes records out of the slot without a new change number.
    const step = await carryOf(pin, replica, replica.machine.slotState(pin.slot), 10);
    replica.machine.onWritten = () => undefined;
    await sayOfPin(replica, step);
    expect(await findAnswered()).to.eql([false, false]);
  });

  it('T18: answers nothing during a flush', async () => {
    served.replica.machine.isFlushing = true;
    expect(await findAnswered()).to.eql([false, false]);
  });

  it('is not opened if the read index fails', async () => {
    served.group.readsAtOnce = false;
    const opening = served.shard.transactions.openView();
    served.group.releaseReads('restoring');
    expect(await opening).to.equal(undefined);
  });
});
