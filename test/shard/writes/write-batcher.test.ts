import { expect } from 'chai';
import { itWithAllCases } from '../../support/cases.js';
import { put, write } from '../support/command-texts.js';
import { ServedShard } from '../support/served-shard.js';

describe('writes after a failed proposal', () => {
  it('R51: are proposed at the end of their event-loop tick, without a batching delay', async () => {
    const served = ServedShard.leading();
    served.group.atOnce = false;
    const lost = served.write(write(put('a', '1')));
    await served.settle();
    served.group.stepDown({ kind: 'unknown', reason: 'steppedDown' });
    expect(lost.error.code).to.equal('KV_UNKNOWN_OUTCOME');
    served.group.atOnce = true;
    served.group.lead();
    // The clock does not advance, so a write that waited for a timer would get no reply.
    const next = served.write(write(put('a', '2')));
    await served.settle();
    expect(next.answers).to.have.length(1);
  });
});

describe('writes that arrive just after a batch of ten concurrent writes', () => {
  let served: ServedShard;

  /**
   * Sends writes in one event-loop tick, and returns how many complete without the clock advancing.
   */
  async function send(count: number): Promise<number> {
    const calls = Array.from({ length: count }, (_, n) => served.write(write(put(`k${n}`, 'v'))));
    await served.settle();
    return calls.filter(({ answers }) => answers.length > 0).length;
  }

  beforeEach(async () => {
    served = ServedShard.leading();
    expect(await send(10)).to.equal(10);
  });

  it('wait until ten have arrived again, and then share one log entry', async () => {
    const before = served.group.proposed.length;
    expect([await send(4), await send(5), await send(1)]).to.deep.equal([0, 0, 1]);
    expect(served.group.proposed).to.have.length(before + 1);
  });

  it('are delayed by at most 2 ms', async () => {
    const call = served.write(write(put('a', '1')));
    await served.pass(2);
    expect(call.answers).to.have.length(1);
  });

  it('are not delayed for batching if they arrive 6 ms after that batch', async () => {
    await served.pass(6);
    expect(await send(1)).to.equal(1);
  });

  itWithAllCases(
    'are delayed at most 7 times in 100 if each batch is smaller than the one before',
    async () => {
      let waits = 0;
      for (let count = 9 + 100; count > 9; count--) {
        if ((await send(count)) > 0) continue;
        waits++;
        await served.pass(2);
      }
      expect(waits).to.be.within(1, 7);
    },
  );

  it('are rejected immediately when the leader steps down', async () => {
    const call = served.write(write(put('a', '1')));
    served.group.stepDown({ kind: 'unknown', reason: 'steppedDown' });
    await served.settle();
    expect(call.error.outcome).to.equal('notApplied');
  });
});
