import { expect } from 'chai';
import { messageOf } from '../../../src/runtime/errors.js';
import { cases, chooseSize, hasAllCases } from '../../support/cases.js';
import { BootstrapSim, type Outcome } from './bootstrap-sim.js';

describe('the simulation of the bootstrap protocol', function () {
  this.timeout(600_000);

  it('D91, D92, D93, D94: no faults create a second cluster or voter, and the seeds form a cluster or say why not', () => {
    const outcomes = new Set<Outcome>();
    const seeds = cases(chooseSize({ small: 1000, full: 3000 }), 300);
    for (let seed = 1; seed <= seeds; seed++) {
      try {
        outcomes.add(new BootstrapSim(seed).run());
      } catch (error) {
        throw new Error(`seed ${seed}: ${messageOf(error)}`, { cause: error });
      }
    }
    expect([...outcomes]).to.include.members(['formed', 'formed after a wipe midway', 'no quorum']);
    if (hasAllCases)
      expect([...outcomes]).to.include.members([
        'second cluster after all seeds were wiped',
        'expected cluster is gone',
        'majority lost midway',
        'rival lists',
      ]);
  });
});
