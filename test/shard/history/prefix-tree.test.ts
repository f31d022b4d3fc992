import { expect } from 'chai';
import fc from 'fast-check';
import { PrefixTree } from '../../../src/shard/history/prefix-tree.js';

describe('PrefixTree', () => {
  const keys = fc.uint8Array({ max: 2, maxLength: 5 });
  const patterns = fc.array(fc.record({ key: keys, prefix: fc.boolean(), stays: fc.boolean() }));

  it('finds exactly the keys and prefixes that match, while items come and go', () => {
    fc.assert(
      fc.property(patterns, patterns, fc.array(keys), (earlier, later, lookups) => {
        const tree = new PrefixTree<object>();
        for (const round of [earlier, later]) {
          for (const pattern of round) tree.add(pattern, pattern);
          for (const pattern of round) if (!pattern.stays) tree.delete(pattern, pattern);
        }
        const all = [...earlier, ...later];
        for (const lookup of [...lookups, ...all.map(({ key }) => key)]) {
          const found: object[] = [];
          tree.some(lookup, (item) => found.push(item) < 0);
          const expected = all.filter(
            ({ key, prefix, stays }) =>
              stays && Buffer.compare(prefix ? lookup.subarray(0, key.length) : lookup, key) === 0,
          );
          expect(found).to.have.members(expected);
          expect(tree.matches(lookup)).to.equal(expected.length > 0);
        }
      }),
    );
  });
});
