import { getEventListeners } from 'node:events';
import { expect } from 'chai';
import { messageOf } from '../../src/runtime/errors.js';
import { nextTick, sleep, withTimeout } from '../../src/runtime/waits.js';
import { HeldTicks, ManualClock } from '../support/manual-clock.js';

describe('sleep', () => {
  it('ends after its time, and leaves no listener on the signal', async () => {
    const clock = new ManualClock();
    const { signal } = new AbortController();
    const endMs = sleep(clock, 10, signal).then(() => clock.monotonicMs());
    clock.jump(9);
    await clock.settle();
    clock.jump(1);
    expect(await endMs).to.equal(10);
    expect(getEventListeners(signal, 'abort')).to.deep.equal([]);
  });

  it('ends when the signal is aborted, also beforehand, and leaves no timer', async () => {
    const clock = new ManualClock();
    const controller = new AbortController();
    const sleeping = sleep(clock, 10, controller.signal);
    controller.abort();
    await Promise.all([sleeping, sleep(clock, 10, controller.signal)]);
    expect(clock.timersSet).to.equal(0);
  });
});

describe('nextTick', () => {
  it("waits for the end of the clock's tick", async () => {
    const clock = new HeldTicks();
    const waiting = nextTick(clock).then(() => 'ended');
    expect(await Promise.race([waiting, clock.settle()])).to.equal(undefined);
    clock.release();
    expect(await waiting).to.equal('ended');
  });
});

describe('withTimeout', () => {
  it('passes on a result or an error that comes in time, and cancels its timer', async () => {
    const clock = new ManualClock();
    expect(await withTimeout(clock, 10, Promise.resolve(1), () => 2)).to.equal(1);
    const failing = withTimeout(clock, 10, Promise.reject(new Error('failed')), () => 2);
    expect(await failing.catch(messageOf)).to.equal('failed');
    expect(clock.timersSet).to.equal(0);
  });

  it('gives what the timeout returns or throws, and ignores a later failure', async () => {
    const clock = new ManualClock();
    const work = sleep(clock, 20).then(() => Promise.reject(new Error('late')));
    const returned = withTimeout(clock, 10, work, () => 'returned');
    const thrown = withTimeout(clock, 10, work, () => {
      throw new Error('thrown');
    }).catch(messageOf);
    clock.jump(10);
    clock.jump(10);
    expect(await Promise.all([returned, thrown])).to.deep.equal(['returned', 'thrown']);
  });
});
