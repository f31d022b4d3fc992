import { expect } from 'chai';
import { timeSlice, timeSliceMs } from '../../src/runtime/time-slice.js';
import { ManualClock } from '../support/manual-clock.js';
import { longestStall } from '../support/slow-engine.js';

describe('a time slice (how long a long-running loop may block the event loop)', () => {
  async function work(clock: ManualClock, steps: number, done: () => void): Promise<void> {
    const pause = timeSlice(clock);
    for (let step = 0; step < steps; step++) {
      clock.stall(1);
      done();
      await pause();
    }
  }

  it('does not yield to the event loop before the slice is used up', async () => {
    const clock = new ManualClock();
    let hadTurn = false;
    clock.atEndOfTick(() => (hadTurn = true));
    await work(clock, timeSliceMs - 1, () => undefined);
    expect(hadTurn).to.equal(false);
  });

  it('yields to the event loop after 5 ms of work', async () => {
    const clock = new ManualClock();
    const stallMs = await longestStall(clock, () => work(clock, 100, () => undefined));
    expect(stallMs).to.equal(timeSliceMs);
  });

  it('is shared by concurrent loops, so that together they block for about one slice and each makes progress', async () => {
    const clock = new ManualClock();
    const order: number[] = [];
    const loops = (): Promise<void[]> =>
      Promise.all([0, 1, 2, 3].map((loop) => work(clock, 50, () => order.push(loop))));
    expect(await longestStall(clock, loops)).to.be.at.most(timeSliceMs + 4);
    expect(new Set(order.slice(40, 60)).size).to.equal(4);
  });
});
