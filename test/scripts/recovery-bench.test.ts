import { expect } from 'chai';
import {
  choosePointTiming,
  findLongestGapSeconds,
} from '../../scripts/bench/recovery/point-schedule.js';
import { summarizeLag } from '../../scripts/bench/recovery/standby-lag.js';

describe('the benchmarks of restore points and standbys', () => {
  it('rounds the duration of a round up to whole intervals, at any scale', () => {
    const choose = (seconds: number, scale: number): number[] => {
      const { intervalSeconds, roundSeconds } = choosePointTiming({ turns: 3, seconds, scale });
      return [intervalSeconds, roundSeconds];
    };
    expect(choose(5, 1)).to.deep.equal([10, 10]);
    expect(choose(21, 1)).to.deep.equal([10, 30]);
    expect(choose(20, 0.25)).to.deep.equal([3, 6]);
    expect(choose(5, 0.001)).to.deep.equal([1, 1]);
    expect(choose(5, 4)).to.deep.equal([10, 10]);
  });

  it('finds a missing point, even at the end of the run', () => {
    const points = [0, 10_000, 30_000].map((takenMs) => ({ takenMs }));
    expect(findLongestGapSeconds(points, 35_000)).to.equal(20);
    expect(findLongestGapSeconds(points, 70_000)).to.equal(40);
  });

  const applied = [0, 10_000, 20_000].map((takenMs) => ({ takenMs, appliedMs: takenMs + 2000 }));

  it('takes the lag over time, and not only when a point is applied', () => {
    const { medianSeconds, maxSeconds } = summarizeLag(applied, 2000, 22_000);
    expect(medianSeconds).to.be.closeTo(7, 0.02);
    expect(maxSeconds).to.be.closeTo(12, 0.02);
  });

  it('reports the growing lag of a standby that applies nothing more', () => {
    expect(summarizeLag(applied, 2000, 60_000).maxSeconds).to.equal(40);
  });
});
