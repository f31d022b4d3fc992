import { expect } from 'chai';
import { cheapStepUnits, unitsPerTurn, WorkMeter } from '../../../src/shard/values/work-meter.js';

describe('WorkMeter', () => {
  it('needs no promise for a short loop', () => {
    const work = new WorkMeter(() => Promise.reject(new Error('yielded')));
    expect(work.map([1, 2], (item, index) => item + index)).to.deep.equal([1, 3]);
  });

  it('sorts stably, with a bounded number of comparisons in each turn', async () => {
    const items = Array.from({ length: 50_000 }, (_, id) => ({ id, rank: (id * 7919) % 1009 }));
    let [comparisons, most] = [0, 0];
    const work = new WorkMeter(() => {
      comparisons = 0;
      return Promise.resolve();
    });
    const sorted = await work.sort(items, (left, right) => {
      most = Math.max(most, ++comparisons);
      return left.rank - right.rank;
    });
    const expected = items.toSorted((left, right) => left.rank - right.rank);
    expect(sorted.map(({ id }) => id).join()).to.equal(expected.map(({ id }) => id).join());
    expect(most).to.be.below((2 * unitsPerTurn) / cheapStepUnits);
  });
});
