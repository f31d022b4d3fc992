import { expect } from 'chai';
import fc from 'fast-check';
import {
  hashRankToRecord,
  ScrambledZipfian,
  theta,
  computeZeta,
  Zipfian,
} from '../../../src/cli/bench/zipfian.js';
import { cases } from '../../support/cases.js';

/**
 * Returns evenly spaced numbers in place of random ones, so that the drawn frequencies have no
 * sampling noise.
 */
function createEvenSequence(count: number): () => number {
  let n = 0;
  return () => ((n++ % count) + 0.5) / count;
}

function countDraws(draw: () => number, draws: number): Map<number, number> {
  const counts = new Map<number, number>();
  for (let n = 0; n < draws; n++) {
    const item = draw();
    counts.set(item, (counts.get(item) ?? 0) + 1);
  }
  return counts;
}

describe('the zipfian generator of quorate bench', () => {
  it('computes the same normalising constant (zeta) as a plain loop, and the same as YCSB for ten billion items', () => {
    fc.assert(
      fc.property(fc.integer({ min: 1, max: 20_000 }), (items) => {
        let sum = 0;
        for (let k = 1; k <= items; k++) sum += k ** -theta;
        expect(computeZeta(items)).to.be.closeTo(sum, 1e-9);
      }),
      { numRuns: cases(50) },
    );
    // The expected value is YCSB's constant ScrambledZipfianGenerator.ZETAN.
    expect(computeZeta(1e10)).to.be.closeTo(26.46902820178302, 1e-6);
  });

  it('draws the first two ranks with their exact Zipfian frequency, and the others approximately', () => {
    const draws = 50_000;
    fc.assert(
      fc.property(fc.integer({ min: 3, max: 1_000_000 }), (items) => {
        const ranks = new Zipfian(items, createEvenSequence(draws));
        const counts = countDraws(() => ranks.next(), draws);
        expect((counts.get(0) ?? 0) / draws).to.be.closeTo(1 / computeZeta(items), 2 / draws);
        expect((counts.get(1) ?? 0) / draws).to.be.closeTo(
          2 ** -theta / computeZeta(items),
          2 / draws,
        );
        // Gray's algorithm uses a continuous approximation for all ranks after the first two.
        for (const first of [3, 10, 100, 10_000].filter((each) => each < items)) {
          let drawn = 0;
          for (const [rank, count] of counts) if (rank < first) drawn += count;
          expect(drawn / draws, `below ${first}`).to.be.closeTo(
            computeZeta(first) / computeZeta(items),
            0.03,
          );
        }
        for (const rank of counts.keys()) expect(rank).to.be.within(0, items - 1);
      }),
      { numRuns: cases(8) },
    );
  });

  it('draws only existing items, even if there are very few', () => {
    const chance = fc.oneof(
      fc.constantFrom(0, 1 - 2 ** -53),
      fc.double({ min: 0, max: 1 - 2 ** -53, noNaN: true }),
    );
    fc.assert(
      fc.property(fc.integer({ min: 1, max: 1000 }), fc.array(chance), (items, chances) => {
        const plain = new Zipfian(items, () => chances[0] ?? 0);
        const scrambled = new ScrambledZipfian(items, () => chances[0] ?? 0);
        for (; chances.length > 0; chances.shift())
          for (const item of [plain.next(), scrambled.next()]) {
            expect(item).to.be.within(0, items - 1);
            expect(Number.isInteger(item)).to.equal(true);
          }
      }),
    );
  });

  it('draws the same sequence after its item count changes as a new generator with that count', () => {
    fc.assert(
      fc.property(
        fc.integer({ min: 1, max: 100_000 }),
        fc.integer({ min: 1, max: 100_000 }),
        (before, after) => {
          const resized = new Zipfian(before, createEvenSequence(1000));
          resized.resize(after);
          const made = new Zipfian(after, createEvenSequence(1000));
          for (let n = 0; n < 1000; n++) expect(resized.next()).to.equal(made.next());
        },
      ),
      { numRuns: cases(100) },
    );
  });

  it('scrambles ranks with FNV-1a, matching its published hash values', () => {
    // The hash of eight zero bytes is 0xa8c7f832281a39c5, which is negative as a signed number.
    const zeros = 2n ** 64n - 0xa8c7f832281a39c5n;
    for (const records of [1, 1000, 999_983])
      expect(hashRankToRecord(0, records)).to.equal(Number(zeros % BigInt(records)));
  });

  it('spreads the frequent items over all records', () => {
    const [records, draws] = [1000, 200_000];
    const scrambled = new ScrambledZipfian(records, createEvenSequence(draws));
    const counts = countDraws(() => scrambled.next(), draws);
    const hottest = [...counts].sort(([, a], [, b]) => b - a)[0] ?? [0, 0];
    expect(hottest[0]).to.equal(hashRankToRecord(0, records));
    expect(hottest[1] / draws).to.be.within(
      1 / computeZeta(1e10),
      1 / computeZeta(1e10) + 5 / records,
    );
    expect(counts.size).to.equal(records);
  });
});
