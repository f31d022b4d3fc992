import { expect } from 'chai';
import { LoopDelayWindow } from '../../src/observe/loop-delay.js';
import { ManualClock } from '../support/manual-clock.js';

const turns = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms));

describe('the event loop delay metric', () => {
  it('reports the highest delay of the last minute, and is not reset by reading', async () => {
    const clock = new ManualClock();
    const window = new LoopDelayWindow(clock);
    // The meter needs one sample before it can detect a delay.
    await turns(50);
    const until = performance.now() + 300;
    while (performance.now() < until);
    await turns(50);
    expect(window.read().maxMs, 'one scraper').to.be.above(200);
    expect(window.read().maxMs, 'the other').to.be.above(200);
    clock.jump(10_000);
    expect(window.read().maxMs, 'ten seconds later').to.be.above(200);
    for (let n = 0; n < 6; n++) clock.jump(10_000);
    expect(window.read().maxMs, 'a minute later').to.equal(0);
    window.close();
    expect(clock.timersSet).to.equal(0);
  });
});
