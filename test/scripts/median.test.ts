import { expect } from 'chai';
import { median } from '../../scripts/bench/median.js';

describe('the median of a benchmark', () => {
  it('is the middle value, or the mean of the two middle ones', () => {
    expect([[7], [3, 1], [10, 2, 9], [4, 1, 100, 2], []].map(median)).to.eql([7, 2, 9, 3, NaN]);
  });
});
