import { expect } from 'chai';
import { put, write } from './command-texts.js';
import { ServedShard } from './served-shard.js';

describe('writes after a command that failed', () => {
  it('R51: are proposed at the end of their turn again, without a delay for gathering', async () => {
    const served = ServedShard.leading();
    served.group.atOnce = false;
    const lost = served.write(write(put('a', '1')));
    await served.settle();
    served.group.stepDown({ kind: 'unknown', reason: 'steppedDown' });
    expect(lost.error.code).to.equal('KV_UNKNOWN_OUTCOME');
    served.group.atOnce = true;
    served.group.lead();
    // No time passes here: a write that waits for a timer is not answered.
    const next = served.write(write(put('a', '2')));
    await served.settle();
    expect(next.answers).to.have.length(1);
  });
});

describe('writes after a command of many clients', () => {
  let served: ServedShard;

  /** Sends writes in one turn, and returns how many of them are answered without any time passing. */
  async function send(count: number): Promise<number> {
    const calls = Array.from({ length: count }, (_, n) => served.write(write(put(`k${n}`, 'v'))));
    await served.settle();
    return calls.filter(({ answers }) => answers.length > 0).length;
  }

  beforeEach(async () => {
    served = ServedShard.leading();
    expect(await send(10)).to.equal(10);
  });

  it('wait until as many are there, and share one command', async () => {
    const before = served.group.proposed.length;
    expect([await send(4), await send(5), await send(1)]).to.deep.equal([0, 0, 1]);
    expect(served.group.proposed).to.have.length(before + 1);
  });

  it('wait 2 ms at most', async () => {
    const call = served.write(write(put('a', '1')));
    await served.pass(2);
    expect(call.answers).to.have.length(1);
  });

  it('do not wait when they come much later', async () => {
    await served.pass(6);
    expect(await send(1)).to.equal(1);
  });

  it('seldom wait for clients that do not return', async () => {
    let waits = 0;
    for (let count = 9 + 100; count > 9; count--) {
      if ((await send(count)) > 0) continue;
      waits++;
      await served.pass(2);
    }
    expect(waits).to.be.within(1, 7);
  });

  it('are refused at once when the leader steps down', async () => {
    const call = served.write(write(put('a', '1')));
    served.group.stepDown({ kind: 'unknown', reason: 'steppedDown' });
    await served.settle();
    expect(call.error.outcome).to.equal('notApplied');
  });
});
