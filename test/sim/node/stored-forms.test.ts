import { expect } from 'chai';
import { Coverage } from '../coverage.js';
import { formsCovered } from '../forms/form-coverage.js';
import { runPlan } from './node-sim.js';
import { planOfForms } from './stored-forms.js';

/** The test ends with the first seed after which nothing is missing. */
const seeds = [1, 2, 3, 4, 5, 6];
const seconds = 8;

describe('the simulation of stored forms', () => {
  it('stores values in every form, and all replies and backups agree with the model', async function () {
    this.timeout(600_000);
    const wanted = formsCovered.filter((what) => what !== 'forms: job with an unknown outcome');
    const coverage = new Coverage([
      ...wanted,
      'slot handed over',
      'restart',
      'collection inspected',
    ] as const);
    for (const seed of seeds) {
      const result = await runPlan(planOfForms(seed), { seed, seconds, traceLines: 0 });
      expect(result.failure, `seed ${seed}`).to.equal(undefined);
      coverage.add(result.coverage);
      if (coverage.missing.length === 0) break;
    }
    expect(coverage.missing).to.eql([]);
  });
});
