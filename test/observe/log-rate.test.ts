import { expect } from 'chai';
import { limitLogRate } from '../../src/observe/log.js';

describe('limitLogRate', () => {
  it('drops the lines beyond a burst, and resumes at the rate', () => {
    let nowMs = 0;
    const lines: unknown[] = [];
    const clock = { monotonicMs: () => nowMs };
    const log = limitLogRate((...line) => lines.push(line), clock, { perSecond: 1, burst: 2 });
    for (nowMs of [0, 0, 0, 500, 1000, 1000]) log('warn', { nowMs }, 'refused');
    expect(lines).to.deep.equal([0, 0, 1000].map((ms) => ['warn', { nowMs: ms }, 'refused']));
  });
});
