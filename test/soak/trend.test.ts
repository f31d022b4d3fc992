import { expect } from 'chai';
import { computeTrend } from '../../scripts/soak/trend.js';
import { randomFrom } from '../storage/raft-log/simulated-disk.js';

const length = 180;
const tolerance = { share: 0.03, least: 1 };

/** Returns a seeded generator of noise between -1 and 1. */
function noiseFrom(seed: number): () => number {
  const random = randomFrom(seed);
  return () => (random() / 2 ** 32) * 2 - 1;
}

function series(at: (second: number) => number): number[] {
  return Array.from({ length }, (_, second) => at(second));
}

const rises = (samples: readonly number[]): boolean => computeTrend(samples, tolerance).rises;

describe('trend detection in a soak run', () => {
  it('detects a leak, even under larger noise and a sawtooth pattern', () => {
    const noise = noiseFrom(1);
    expect(rises(series((s) => 100 + s / 4))).to.equal(true);
    expect(rises(series((s) => 100 + s + 30 * noise()))).to.equal(true);
    expect(rises(series((s) => 100 + s / 4 + 8 * (s % 11)))).to.equal(true);
    expect(rises(series((s) => 100 + s + 20 * (s % 11) + 5 * noise()))).to.equal(true);
  });

  it('reports no rise for a sawtooth, a single step, or a falling or constant metric', () => {
    expect(rises(series(() => 100))).to.equal(false);
    expect(rises(series(() => 0))).to.equal(false);
    expect(rises(series((s) => 100 + 8 * (s % 11)))).to.equal(false);
    expect(rises(series((s) => 100 + (s % 50)))).to.equal(false);
    expect(rises(series((s) => (s < 130 ? 100 : 200)))).to.equal(false);
    expect(rises(series((s) => 500 - s))).to.equal(false);
  });

  it('reports no rise for a metric that converges to a limit, such as a cache size', () => {
    expect(rises(series((s) => 200 - 100 * Math.exp(-s / 40)))).to.equal(false);
    expect(rises(series((s) => Math.min(200, 100 + s)))).to.equal(false);
  });

  it('almost never reports a rise for pure noise', () => {
    let found = 0;
    for (let seed = 1; seed <= 2000; seed++) {
      const noise = noiseFrom(seed);
      if (computeTrend(series(noise), { share: 0, least: 0 }).rises) found++;
    }
    expect(found).to.be.below(4);
  });

  it('reports no rise when there are too few samples', () => {
    expect(() => computeTrend([1, 2, 3], tolerance)).to.throw(RangeError, '3 samples');
  });
});
