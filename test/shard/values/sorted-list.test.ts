import { expect } from 'chai';
import { SortedList } from '../../../src/shard/values/sorted-list.js';

describe('SortedList', () => {
  it('agrees with a sorted array while its chunks split and vanish', () => {
    const length = 10_007;
    const list = new SortedList<number>();
    const model = new Set<number>();
    const find = (item: number): number => list.findIndex((each) => each < item);
    const compare = (): void => {
      const sorted = [...model].sort((left, right) => left - right);
      expect([list.length, list.first, list.last]).to.deep.equal([
        sorted.length,
        sorted[0],
        sorted.at(-1),
      ]);
      for (const [from, to] of [
        [0, length],
        [1000, 3500],
        [7, 3],
      ])
        expect(list.slice(from, to).join()).to.equal(sorted.slice(from, to).join());
    };
    for (let n = 0; n < length; n++) {
      const item = (n * 7919) % length;
      list.insert(find(item), item);
      model.add(item);
      if (n % 1000 === 0) compare();
    }
    for (let n = 0; n < length; n++) {
      const item = (n + 3000) % length;
      list.remove(find(item));
      model.delete(item);
      if (model.size % 1000 === 0) compare();
    }
  });
});
