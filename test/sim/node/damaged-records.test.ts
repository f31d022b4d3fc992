import { expect } from 'chai';
import { DamagedRecords, planOfDamage } from './damaged-records.js';
import { runNodeScript } from './node-sim.js';
import { cases } from '../../support/cases.js';

const seeds = cases(4);

describe('damaged records on one node while slots move and keys are pinned', () => {
  it('D750 D752: leave all replicas agreed on the owner of each slot, and the other keys intact', async function () {
    this.timeout(600_000 + 60_000 * seeds);
    const counts = { damagedRecords: 0, requestedChecks: 0, comparedIndexes: 0 };
    const events = { 'slot handed over': 0, 'migration failed': 0, 'pin filled': 0 };
    for (let seed = 1; seed <= seeds; seed++) {
      const { failure, coverage } = await runNodeScript(
        planOfDamage(seed),
        (world, operator) => new DamagedRecords(world, operator, counts),
      );
      expect(failure, `seed ${seed}`).to.equal(undefined);
      for (const name of ['slot handed over', 'migration failed', 'pin filled'] as const)
        events[name] += coverage[name] ?? 0;
    }
    for (const [name, count] of Object.entries({ ...counts, ...events }))
      expect(count, name).to.be.above(0);
  });
});
