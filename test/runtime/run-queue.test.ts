import { expect } from 'chai';
import { RunQueue } from '../../src/runtime/run-queue.js';
import { timeSlice, timeSliceMs } from '../../src/runtime/time-slice.js';
import { ManualClock } from '../support/manual-clock.js';
import { longestStall } from '../support/slow-engine.js';

describe('the run queue of jobs', () => {
  /** Runs jobs that each take `ms`, and returns the most that had started but not finished. */
  async function runJobs(clock: ManualClock, count: number, ms: number): Promise<number> {
    let [running, runningMax] = [0, 0];
    const runJob = async (): Promise<void> => {
      await RunQueue.of(clock).reads.wait();
      runningMax = Math.max(runningMax, ++running);
      await Promise.resolve();
      clock.stall(ms);
      running--;
    };
    await Promise.all(Array.from({ length: count }, runJob));
    await clock.settle();
    return runningMax;
  }

  it('starts short jobs in groups, and long jobs one at a time', async () => {
    expect(await runJobs(new ManualClock(), 1000, 0.05)).to.equal(32);
    expect(await runJobs(new ManualClock(), 100, timeSliceMs)).to.equal(1);
  });

  it('blocks the event loop for at most one group when long jobs follow short ones', async () => {
    const clock = new ManualClock();
    await runJobs(clock, 1000, 0);
    expect(await longestStall(clock, () => runJobs(clock, 300, 10))).to.be.at.most(320);
    expect(await longestStall(clock, () => runJobs(clock, 300, 10))).to.equal(10);
  });

  it('gives jobs about half of the time beside a long loop', async () => {
    const clock = new ManualClock();
    const runLoop = async (): Promise<void> => {
      const pause = timeSlice(clock);
      for (let step = 0; step < 1000; step++) {
        clock.stall(1);
        await pause();
      }
    };
    let lastJobMs = 0;
    const runJob = async (): Promise<void> => {
      await RunQueue.of(clock).reads.wait();
      clock.stall(0.05);
      lastJobMs = clock.monotonicMs();
    };
    await Promise.all([runLoop(), ...Array.from({ length: 1000 }, runJob)]);
    // The jobs alone take 50 ms.
    expect(lastJobMs).to.be.within(80, 120);
  });

  it('alternates between its lanes, and keeps the order within each', async () => {
    const clock = new ManualClock();
    const { reads, writes } = RunQueue.of(clock);
    const order: string[] = [];
    for (const name of ['r1', 'r2', 'r3', 'r4']) void reads.wait().then(() => order.push(name));
    for (const name of ['w1', 'w2']) void writes.wait().then(() => order.push(name));
    await clock.settle();
    expect(order).to.deep.equal(['w1', 'r1', 'w2', 'r2', 'r3', 'r4']);
  });

  it('finishes long jobs one after another, in turn with a backlog of short ones', async () => {
    const clock = new ManualClock();
    const { reads } = RunQueue.of(clock);
    let order = '';
    const runJob = async (name: string, steps: number): Promise<void> => {
      const pause = reads.createPause();
      for (let step = 0; step < steps; step++) {
        await (step === 0 ? reads.wait() : pause());
        clock.stall(timeSliceMs);
        order += name;
      }
    };
    const shortJobs = (): Promise<void>[] => Array.from({ length: 8 }, () => runJob('.', 1));
    await Promise.all([runJob('A', 4), runJob('B', 4), ...shortJobs()]);
    expect(order).to.equal('AABA.A.B.B.B....');
  });

  it('resumes a script before the long jobs that wait', async () => {
    const { reads } = RunQueue.of(new ManualClock());
    const order: string[] = [];
    const resume = async (name: string): Promise<void> => {
      await reads.createPause({ loadsKeys: name === 'script' })();
      order.push(name);
    };
    await Promise.all(['first', 'second', 'script'].map(resume));
    expect(order).to.deep.equal(['script', 'first', 'second']);
  });
});
