import { expect } from 'chai';
import { oncePerTick, PeriodicTask } from '../../src/runtime/tasks.js';
import { sleep } from '../../src/runtime/waits.js';
import { ManualClock } from '../support/manual-clock.js';

describe('PeriodicTask', () => {
  it('has one timer while it is started, and none otherwise', () => {
    const clock = new ManualClock();
    const runs: number[] = [];
    const task = new PeriodicTask(clock, 10, () => void runs.push(clock.monotonicMs()));
    for (const step of ['stop', 'start', 'start', 'stop', 'start'] as const) {
      task[step]();
      expect(clock.timersSet).to.equal(Number(task.isStarted));
      clock.jump(10);
    }
    expect(runs).to.deep.equal([20, 30, 50]);
  });

  it('skips runs while an earlier one continues, also across a restart', async () => {
    const clock = new ManualClock();
    const runs: number[] = [];
    const task = new PeriodicTask(clock, 10, () => {
      runs.push(clock.monotonicMs());
      return sleep(clock, 15);
    });
    for (let n = 0; n < 4; n++) {
      task.start();
      clock.jump(10);
      task.stop();
      await clock.settle();
    }
    expect(runs).to.deep.equal([10, 40]);
  });
});

describe('oncePerTick', () => {
  it('runs once for all requests of a tick, and again for a request from within the run', async () => {
    const clock = new ManualClock();
    let runs = 0;
    const schedule = oncePerTick(clock, () => {
      if (++runs === 1) schedule();
    });
    for (let n = 0; n < 5; n++) schedule();
    expect(runs).to.equal(0);
    await clock.settle();
    expect(runs).to.equal(2);
  });
});
