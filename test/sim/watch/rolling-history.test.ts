import { expect } from 'chai';
import { runNodeScript } from '../node/node-sim.js';
import { planRollingHistory, RollingHistory, rollingSteps } from './rolling-history.js';
import { cases } from '../../support/cases.js';

const seeds = cases(1);

describe('the watch history in a simulated cluster', () => {
  for (const step of rollingSteps)
    for (let seed = 1; seed <= seeds; seed++)
      it(`D572, D574: survives three times the step "${step}" (seed ${seed})`, async function () {
        this.timeout(600_000);
        const { failure, coverage } = await runNodeScript(
          planRollingHistory(seed, step),
          (world, operator) => new RollingHistory(world, operator, step),
        );
        expect(failure).to.equal(undefined);
        expect(coverage['snapshot installed'], 'snapshots').to.be.at.least(3);
      });
});
