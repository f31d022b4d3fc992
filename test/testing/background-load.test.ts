import { expect } from 'chai';
import { sleep } from '../../src/runtime/waits.js';
import {
  BackgroundLoad,
  loadMsMax,
  noProgress,
  stopMsMax,
  withLoad,
} from '../processes/support/background-load.js';
import { ManualClock } from '../support/manual-clock.js';

describe('the background load of tests', () => {
  let clock: ManualClock;
  let startsMs: number[];

  beforeEach(() => {
    clock = new ManualClock();
    startsMs = [];
  });

  /** Returns a step that records its start, and takes this long. */
  const createStep = (durationMs: number) => (): Promise<void> => {
    startsMs.push(clock.monotonicMs());
    return sleep(clock, durationMs);
  };
  const failStep = (): Promise<void> => Promise.reject(new Error('a wrong value'));

  async function advance(ms: number): Promise<void> {
    await clock.settle();
    for (let passedMs = 0; passedMs < ms; passedMs += 10) {
      clock.jump(10);
      await clock.settle();
    }
  }

  /** Returns an object that shows whether a promise is pending or done, or else its error. */
  function observe(promise: Promise<unknown>): { state: string } {
    const seen = { state: 'pending' };
    promise.then(
      () => (seen.state = 'done'),
      (error: unknown) => (seen.state = String(error)),
    );
    return seen;
  }

  it('spreads the steps of its workers evenly, and leaves no timer when it stops', async () => {
    const load = new BackgroundLoad({ perSecond: 20, workers: 2, clock }, createStep(10));
    await advance(220);
    await load.stop();
    expect(startsMs).to.deep.equal([0, 50, 100, 150, 200]);
    expect(clock.timersSet).to.equal(0);
  });

  it('does not catch up after a stall', async () => {
    const load = new BackgroundLoad({ perSecond: 10, clock }, createStep(10));
    await advance(0);
    clock.jump(1000);
    await advance(220);
    await load.stop();
    expect(startsMs).to.deep.equal([0, 1000, 1100, 1200]);
  });

  it('waits for a step that began after the wait', async () => {
    const load = new BackgroundLoad({ perSecond: 10, clock }, createStep(50));
    await advance(10);
    const wait = observe(load.waitForSteps());
    await advance(130);
    expect(wait.state).to.equal('pending');
    await advance(40);
    expect(wait.state).to.equal('done');
    await load.stop();
  });

  it('names a worker that makes no progress', async () => {
    const load = new BackgroundLoad({ perSecond: 100, workers: 2, clock }, ({ worker }) =>
      Promise.resolve(worker === 1 ? noProgress : undefined),
    );
    const wait = observe(load.waitForSteps(2, 100));
    await advance(120);
    expect(wait.state).to.contain('workers 1 did not do 2 steps in 100 ms');
    await load.stop();
  });

  it('omits its pauses only during the critical moment', async () => {
    const load = new BackgroundLoad({ perSecond: 1, clock }, createStep(10));
    await advance(100);
    const moment = observe(load.withoutPauses(() => sleep(clock, 15)));
    await advance(500);
    await load.stop();
    expect(moment.state).to.equal('done');
    expect(startsMs.slice(0, 5)).to.deep.equal([0, 100, 110, 120, 130]);
    expect(startsMs.at(-1)).to.be.at.most(140);
  });

  it('ends all workers at the first failure, and reports it to a wait and to the stop', async () => {
    const load = new BackgroundLoad({ perSecond: 20, workers: 2, clock }, ({ worker }) =>
      worker === 1 ? failStep() : createStep(10)(),
    );
    const wait = observe(load.waitForSteps());
    await advance(300);
    expect(startsMs).to.deep.equal([0]);
    expect(wait.state).to.contain('a wrong value');
    expect(await load.stop().catch(String)).to.contain('a wrong value');
  });

  it('stops when the test fails', async () => {
    const test = observe(withLoad({ perSecond: 10, clock }, createStep(10), failStep));
    await advance(300);
    expect(test.state).to.equal('Error: a wrong value');
    expect(clock.timersSet).to.equal(0);
  });

  it('reports both errors if a step and the test fail', async () => {
    const work = (): Promise<void> => sleep(clock, 10).then(() => expect.fail('no leader'));
    const test = observe(withLoad({ perSecond: 10, clock }, failStep, work));
    await advance(20);
    expect(test.state).to.contain('no leader').and.contain('a wrong value');
  });

  it('fails if nobody stops it', async () => {
    const load = new BackgroundLoad({ perSecond: 10, clock }, createStep(10));
    await advance(20);
    clock.jump(loadMsMax);
    await advance(0);
    expect(() => load.throwIfFailed()).to.throw('nobody stopped the load');
  });

  it('fails if a step never ends', async () => {
    const load = new BackgroundLoad({ perSecond: 10, clock }, createStep(Infinity));
    await advance(0);
    const stop = observe(load.stop());
    clock.jump(stopMsMax);
    await advance(0);
    expect(stop.state).to.contain('a step still runs');
  });
});
