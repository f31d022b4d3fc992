import { expect } from 'chai';
import { cases } from '../../support/cases.js';
import { runCoreSim } from './core-sim.js';
import { drawSwarm } from './swarm.js';

/** The 500 seeds of `core-sim.test.ts` have no readers, so this test takes later ones. */
const seeds = Array.from({ length: 500 }, (_, index) => 501 + index)
  .filter((seed) => drawSwarm(seed).hasReaders && drawSwarm(seed).operations.has('membership'))
  .slice(0, cases(20));

describe('the fault simulation of a Raft group with readers', () => {
  it('keeps every invariant while readers are added and removed', function () {
    this.timeout(600_000);
    expect(seeds).to.have.length(cases(20));
    for (const seed of seeds)
      expect(runCoreSim({ seed, seconds: 20, traceLines: 0 }).failure, `seed ${seed}`).to.equal(
        undefined,
      );
  });
});
