import assert from 'node:assert/strict';
import {
  addToGroup,
  bisect,
  groupBy,
  splitIntoChunks,
  sumBy,
} from '../../src/runtime/collections.js';

describe('collection functions', () => {
  it('orders groups by their first item, and keeps the order within a group', () => {
    const groups = groupBy([3, 2, 1, 4], (n) => n % 2);
    assert.equal(addToGroup(groups, 0, 6), 3);
    assert.equal(addToGroup(groups, 7, 7), 1);
    assert.deepEqual([...groups.values()], [[3, 1], [2, 4, 6], [7]]);
  });

  it('sums any iterable', () => {
    assert.equal(sumBy(new Set(['1', '20']), Number), 21);
    assert.equal(sumBy([], Number), 0);
  });

  it('yields a short last chunk, but no empty one', () => {
    assert.deepEqual([...splitIntoChunks([1, 2, 3], 2)], [[1, 2], [3]]);
    assert.deepEqual([...splitIntoChunks([1, 2], 2)], [[1, 2]]);
    assert.deepEqual([...splitIntoChunks([], 2)], []);
  });

  it('counts the items before each position of a sorted list', () => {
    const counts = [0, 1, 2, 3].map((limit) => bisect([0, 1, 1, 2], (n) => n < limit));
    assert.deepEqual(counts, [0, 1, 3, 4]);
  });
});
