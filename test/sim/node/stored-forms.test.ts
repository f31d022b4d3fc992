import { expect } from 'chai';
import { Coverage } from '../coverage.js';
import { formsCovered } from '../forms/form-coverage.js';
import { drawThresholds } from '../forms/form-plan.js';
import { SimRandom } from '../random.js';
import { planOfBackups } from './backups.js';
import { runPlan } from './node-sim.js';
import type { NodePlan } from './plan.js';

/** The test ends with the first seed after which nothing is missing. */
const seeds = [1, 2, 3, 4, 5, 6];
const seconds = 8;
/** These make the rarest forms frequent. */
const lowest = { listRemovalsMax: 1, purgedFieldsMax: 1, streamSweptRecordsMax: 1 };

/** One node with fast links and disks runs many jobs for little CPU time. `npm run sim` adds the other faults. */
function planOfForms(seed: number): NodePlan {
  return {
    ...planOfBackups(seed),
    nodes: 1,
    replication: 1,
    shards: 2,
    clients: 1,
    thinkMaxMs: 2000,
    commandShare: 0,
    applyMaxMs: 0,
    isUpgraded: false,
    faults: new Map([['power cut', 5000]]),
    operations: new Map([['migration begun', 300]]),
    forms: { thresholds: { ...drawThresholds(new SimRandom(seed)), ...lowest }, typesPerFamily: 7 },
  };
}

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
