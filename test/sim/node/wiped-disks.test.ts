import { expect } from 'chai';
import { runNodeScript } from './node-sim.js';
import { planOfWipedDisks, WipedDisks } from './wiped-disks.js';
import { cases } from '../../support/cases.js';

const seeds = cases(1);

describe('nodes that return with an empty disk', () => {
  for (const nodes of [3, 5])
    for (let seed = 1; seed <= seeds; seed++)
      it(`D99: are replaced in a cluster of ${nodes} during migrations and faults, and no write is lost (seed ${seed})`, async function () {
        this.timeout(600_000);
        const { failure, coverage } = await runNodeScript(
          planOfWipedDisks(seed, nodes),
          (world, operator) => new WipedDisks(world, operator, 3),
        );
        expect(failure).to.equal(undefined);
        expect(coverage['migration done'], 'migrations').to.be.greaterThan(0);
      });
});
