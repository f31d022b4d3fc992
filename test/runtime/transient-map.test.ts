import { getHeapSpaceStatistics } from 'node:v8';
import { expect } from 'chai';
import fc from 'fast-check';
import { TransientMap, TransientSet } from '../../src/runtime/transient-map.js';
import { cases } from '../support/cases.js';
import { collectGarbage } from '../support/garbage-collection.js';

type AnyMap<V> = Map<number, V> | TransientMap<number, V>;

/** Half of the keys come from a small range, so that the map often becomes empty. */
const key = fc.oneof(fc.nat(20), fc.nat(1));
const change = fc.oneof(
  { weight: 20, arbitrary: fc.record({ kind: fc.constantFrom('set', 'delete'), key }) },
  fc.record({ kind: fc.constant('clear'), key }),
);
const changes = fc.array(change, { maxLength: 120, size: 'max' });

function applyChange(map: AnyMap<number>, { kind, key }: { kind: string; key: number }): unknown {
  if (kind === 'delete') return map.delete(key);
  if (kind === 'set') map.set(key, map.size);
  else map.clear();
  return [map.size, map.has(key), map.get(key)];
}

function readOldGenerationBytes(): number {
  const space = getHeapSpaceStatistics().find(({ space_name }) => space_name === 'old_space');
  return space?.space_used_size ?? NaN;
}

describe('TransientMap', () => {
  it('behaves like a Map, also if it changes during an iteration', () => {
    fc.assert(
      fc.property(changes, fc.array(changes, { maxLength: 5 }), (before, during) => {
        const observe = (map: AnyMap<number>): readonly unknown[] => {
          const seen = before.map((each) => applyChange(map, each));
          let step = 0;
          for (const entry of map)
            seen.push(
              entry,
              during[step++]?.map((each) => applyChange(map, each)),
            );
          return [seen, [...map.values()]];
        };
        expect(observe(new TransientMap())).to.deep.equal(observe(new Map()));
      }),
    );
  });

  it('lets an iteration see an entry that is added after the last one was deleted', () => {
    const map = new TransientMap<number, number>();
    map.set(0, 0);
    const seen: number[] = [];
    for (const each of map.keys()) {
      seen.push(each);
      map.delete(each);
      if (each < 3) map.set(each + 1, 0);
    }
    expect([seen, map.size]).to.deep.equal([[0, 1, 2, 3], 0]);
  });

  const removals = ['delete', 'clear', 'delete in a loop'] as const;
  for (const how of removals.slice(0, cases(removals.length)))
    it(`lets entries die young after ${how}, although it is old itself`, () => {
      const [rounds, entries, entryBytesMin] = [50, 20, 4000];
      const map: AnyMap<readonly number[]> = new TransientMap();
      map.set(0, []);
      // An iteration that ends early must not count as open.
      const [first] = map;
      expect(first).to.deep.equal([0, []]);
      collectGarbage();
      collectGarbage();
      const before = readOldGenerationBytes();
      const runRound = (round: number): void => {
        const keys = Array.from({ length: entries }, (_, n) => 1 + round * entries + n);
        for (const each of keys) map.set(each, new Array<number>(entryBytesMin / 4).fill(0));
        if (how === 'clear') map.clear();
        else for (const each of how === 'delete' ? keys : map.keys()) map.delete(each);
      };
      for (let round = 0; round < rounds; round++) runRound(round);
      collectGarbage('minor');
      collectGarbage('minor');
      expect(readOldGenerationBytes() - before).to.be.below((rounds * entries * entryBytesMin) / 2);
    });
});

describe('TransientSet', () => {
  it('keeps the order in which its values were added', () => {
    const set = new TransientSet<number>();
    for (let n = 0; n < 100; n++) {
      set.add(n);
      expect(set.delete(n - 3)).to.equal(n >= 3);
    }
    set.add(97);
    expect([set.size, ...set]).to.deep.equal([3, 97, 98, 99]);
  });
});
