/** Runs the simulation of a standby's operator. */
import { expect } from 'chai';
import { cases, chooseSize } from '../../support/cases.js';
import { OperatorSimulation, operatorSituations, type OperatorSituation } from './operator-sim.js';

const seeds = cases(chooseSize({ small: 15, full: 200 }));

async function simulate(seed: number): Promise<OperatorSimulation> {
  const simulation = new OperatorSimulation(seed);
  await simulation.run();
  return simulation;
}

describe('an operator who makes slips', function () {
  this.timeout(600_000);
  const seen = new Set<OperatorSituation>();

  for (let seed = 1; seed <= seeds; seed++)
    it(`D765, D766, D768, D769, D770: gets the printed state, or a refusal (seed ${seed})`, async () => {
      for (const situation of (await simulate(seed)).seen) seen.add(situation);
    });

  if (seeds >= 200)
    it('meets every situation in these seeds', () => {
      expect([...seen]).to.have.members([...operatorSituations]);
    });

  it('sees the same output in two runs of one seed', async () => {
    // The name of a backup ends in random digits.
    const readTrace = async (): Promise<string> =>
      (await simulate(7)).trace.join('\n').replaceAll(/-[0-9a-f]{6}\b/g, '');
    expect(await readTrace()).to.equal(await readTrace());
  });
});
