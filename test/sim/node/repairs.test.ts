import { expect } from 'chai';
import { nodeKind } from '../kinds.js';
import { txnKind } from '../txn/txn-sim.js';
import { watchKind } from '../watch/watch-sim.js';
import { planOfBackups } from './backups.js';
import { runPlan, type NodeRunOptions } from './node-sim.js';
import { Repairs } from './repairs.js';
import { checkIntactReplicas, damageOneReplica } from './verification.js';
import { cases, chooseSize, itAtFullSize } from '../../support/cases.js';

const seeds = cases(chooseSize({ small: 1, full: 2 }));

describe('quarantines and rebuilds during faults and migrations', () => {
  for (const kind of [nodeKind, watchKind, txnKind])
    (kind === nodeKind ? it : itAtFullSize)(
      `D640: keep every guarantee of the ${kind.name} simulation`,
      async function () {
        this.timeout(600_000);
        // The other kinds compare the events of all replicas, which a falsified value would change.
        const damagesReplicas = kind === nodeKind;
        const counts = { rebuilds: 0, falsifiedValues: 0 };
        for (let seed = 1; seed <= seeds * (damagesReplicas ? 3 : 1); seed++) {
          const options: NodeRunOptions = {
            seed,
            seconds: 4,
            traceLines: 0,
            newCompanion: (world, operator) =>
              new Repairs(world, operator, counts, damagesReplicas),
          };
          expect((await kind.run(options)).failure, `seed ${seed}`).to.equal(undefined);
        }
        expect(counts.rebuilds).to.be.above(0);
        expect(counts.falsifiedValues > 0).to.equal(damagesReplicas);
      },
    );
});

describe('verification that runs all the time during faults and migrations', () => {
  for (const kind of [nodeKind, watchKind, txnKind])
    (kind === nodeKind ? it : itAtFullSize)(
      `reports no difference in the ${kind.name} simulation`,
      async function () {
        this.timeout(600_000);
        const counts = { checks: 0 };
        for (let n = 0; n < seeds * (kind === nodeKind ? 2 : 1); n++) {
          const options: NodeRunOptions = {
            seed: n + 1,
            seconds: 6,
            traceLines: 0,
            newCompanion: (world, operator) => checkIntactReplicas(world, operator, counts),
          };
          expect((await kind.run(options)).failure, `seed ${options.seed}`).to.equal(undefined);
        }
        expect(counts.checks).to.be.above(0);
      },
    );

  it('names a falsified key, and repairs its replica without an operator', async function () {
    this.timeout(600_000);
    for (let seed = 1; seed <= seeds; seed++) {
      const plan = { ...planOfBackups(seed), isUpgraded: false };
      const options = { seed, seconds: 6, traceLines: 0, newCompanion: damageOneReplica };
      expect((await runPlan(plan, options)).failure, `seed ${seed}`).to.equal(undefined);
    }
  });
});
