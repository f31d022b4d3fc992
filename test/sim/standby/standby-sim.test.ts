/** Runs the simulation of a standby. */
import { expect } from 'chai';
import { cases, chooseSize } from '../../support/cases.js';
import { situations, StandbySimulation, type Situation } from './standby-sim.js';

const seeds = cases(chooseSize({ small: 5, full: 12 }));

async function simulate(seed: number): Promise<StandbySimulation> {
  const simulation = new StandbySimulation(seed);
  await simulation.run();
  return simulation;
}

describe('two agents and a promotion, with delayed and repeated steps', function () {
  this.timeout(600_000);
  const seen = new Set<Situation>();

  for (let seed = 1; seed <= seeds; seed++)
    it(`D720, D723, D731, D735, D736, D770: leave exactly one point (seed ${seed})`, async () => {
      for (const situation of (await simulate(seed)).seen) seen.add(situation);
    });

  if (seeds >= 100)
    it('meet every situation in these seeds', () => {
      expect([...seen]).to.have.members([...situations]);
    });

  it('send the same steps in two runs of one seed', async () => {
    const readLogs = async (): Promise<Buffer> =>
      Buffer.concat((await simulate(4)).cluster.shards.flatMap(({ log }) => log));
    expect((await readLogs()).equals(await readLogs())).to.equal(true);
  });
});
