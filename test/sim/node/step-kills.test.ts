import { expect } from 'chai';
import { runNodeScript } from './node-sim.js';
import { planOfKills, StepKills, steps, type Victim } from './step-kills.js';

describe('killing a leader at each step of a slot migration between shards', () => {
  const victims: readonly Victim[] = ['source', 'target', 'metadata'];
  for (const [n, victim] of victims.entries())
    it(`R73 R77 R79: ${steps.length} migrations end without help and lose no acknowledged write when the ${victim} leader is killed`, async function () {
      this.timeout(600_000);
      const killed: string[] = [];
      const { failure, coverage } = await runNodeScript(
        planOfKills(n + 1),
        (world, operator) => new StepKills({ world, operator, victim, killed }),
      );
      expect(failure).to.equal(undefined);
      expect(killed).to.deep.equal(steps.map(({ name }) => name));
      expect(coverage['write ok'], 'writes').to.be.greaterThan(100);
    });
});
